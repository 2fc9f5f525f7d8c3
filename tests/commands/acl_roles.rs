//! ACL roles: their commands, their files, and that a change is in force everywhere when it is answered.

use crate::harness::{Client, Server, Value, ok, wait_until};
use std::fs;
use std::time::Duration;

fn member(server: &Server) -> Client {
    let mut client = server.client();
    ok(&mut client, "AUTH ann secret");
    client
}

#[track_caller]
fn refuses(client: &mut Client, line: &str, reason: &str) {
    let reply = client.run(line);
    assert!(reply.is_error() && reply.text().contains(reason), "{line}: {reply}");
}

fn texts(reply: &Value) -> Vec<String> {
    reply.items().iter().map(Value::text).collect()
}

#[test]
fn roles_are_made_given_shown_and_removed() {
    let server = Server::kvcore(2, &[]);
    let mut admin = server.client3();
    ok(&mut admin, "ACL SETUSER ann on >secret +del ~own");
    let before = [admin.run("ACL GETUSER ann"), admin.run("ACL LIST"), admin.run("ACL DIGEST")];
    ok(&mut admin, "ACL SETROLE reader +get ~a:* (+strlen ~b:*)");
    ok(&mut admin, "ACL SETROLE writer +set ~b:*");
    ok(&mut admin, "ACL SETUSER ann role=writer,reader,writer -get");
    for (line, is_allowed) in
        [("GET a:1", true), ("STRLEN b:1", true), ("SET b:1 v", true), ("DEL own", true), ("GET b:1", false), ("DEL a:1", false)]
    {
        assert_eq!(admin.run(&format!("ACL DRYRUN ann {line}")) == Value::ok(), is_allowed, "{line}");
    }
    assert_eq!(texts(&admin.run("ACL ROLES")), ["reader", "writer"]);
    assert_eq!(texts(&admin.run("ACL GETUSER ann").field("roles").unwrap()), ["writer", "reader"]);
    assert_eq!(texts(&admin.run("ACL LIST"))[1], "role writer ~b:* resetchannels -@all +set");
    assert_ne!(admin.run("ACL DIGEST"), before[2]);
    let role = admin.run("ACL GETROLE reader");
    assert_eq!(role.field("commands"), Some(Value::bulk("-@all +get")));
    assert_eq!(role.field("selectors").unwrap().items()[0].field("databases"), Some(Value::bulk("alldbs")));
    assert_eq!(texts(&role.field("users").unwrap()), ["ann"]);
    assert!(admin.run("ACL GETROLE ann").is_null());

    for rule in ["on", ">password", "nopass", "reset", "resetroles", "role=writer"] {
        refuses(&mut admin, &format!("ACL SETROLE reader +del {rule}"), "Syntax error");
    }
    refuses(&mut admin, "ACL SETROLE a,b", "commas");
    refuses(&mut admin, "ACL SETUSER ann role=reader,", "Syntax error");
    refuses(&mut admin, "ACL SETUSER ann role=missing", "role does not exist");
    refuses(&mut admin, "AUTH reader x", "WRONGPASS");
    ok(&mut admin, "ACL SETUSER ann role=reader");
    refuses(&mut admin, "ACL DELROLE writer reader", "'reader' is assigned to one or more users");
    assert_eq!(admin.run("ACL GETROLE reader"), role);
    ok(&mut admin, "ACL SETUSER ann resetroles -@all +del");
    assert_eq!(admin.run("ACL DELROLE writer reader missing"), Value::Integer(2));
    assert_eq!([admin.run("ACL GETUSER ann"), admin.run("ACL LIST"), admin.run("ACL DIGEST")], before);
}

#[test]
fn a_change_of_a_role_is_in_force_when_it_is_answered() {
    let server = Server::kvcore(3, &[]);
    let mut admin = server.client();
    ok(&mut admin, "ACL SETROLE staff +@all ~* &*");
    ok(&mut admin, "ACL SETUSER ann on >secret role=staff");
    ok(&mut admin, "FT.CREATE index PREFIX 1 doc: SCHEMA t TEXT");
    ok(&mut admin, "TS.CREATE series LABELS l v");
    wait_until("the label is indexed", || admin.run("TS.QUERYINDEX l=v").items().len() == 1);
    let mut clients: Vec<_> = (0..6).map(|_| member(&server)).collect();
    for (rule, is_allowed) in [("~other", false), ("~*", true)].into_iter().cycle().take(6) {
        ok(&mut admin, &format!("ACL SETROLE staff resetkeys {rule}"));
        for client in &mut clients {
            assert_eq!(client.run("GET k").is_error(), !is_allowed);
            assert_eq!(client.command(&["EVAL", "return redis.call('get', 'k')", "0"]).is_error(), !is_allowed);
            assert_eq!(client.run("SORT other BY weight*").is_error(), !is_allowed);
            assert_eq!(client.run("FT.SEARCH index *").is_error(), !is_allowed);
            assert_eq!(client.run("TS.MGET FILTER l=v").to_string().contains("series"), is_allowed);
        }
    }

    for (client, channel) in clients.iter_mut().zip(["news", "sports"].into_iter().cycle()) {
        client.run(&format!("SUBSCRIBE {channel}"));
    }
    ok(&mut admin, "ACL SETROLE staff resetchannels &news");
    assert_eq!([admin.run("PUBLISH sports x"), admin.run("PUBLISH news x")], [Value::Integer(0), Value::Integer(3)]);
    assert_eq!(clients[1].read_until_closed(Duration::from_secs(10)), Ok(Vec::new()));
}

#[test]
fn an_acl_file_has_the_roles() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.acl");
    fs::write(&file, "user ann on >secret role=reader\nrole reader +get ~a:*\n").unwrap();
    let server = Server::kvcore(2, &["--aclfile", file.to_str().unwrap(), "--redis-version", "7.4.0"]);
    let mut admin = server.client();
    let mut ann = member(&server);
    assert!(ann.run("GET a:1").is_null());
    ok(&mut admin, "ACL SETROLE reader (+get ~b:*)");
    let list = admin.run("ACL LIST");
    ok(&mut admin, "ACL SAVE");
    ok(&mut admin, "ACL SETROLE unsaved");
    ok(&mut admin, "ACL LOAD");
    for (text, reason) in [
        ("role", "requires a role name"),
        ("role r\nrole r", ":2: Duplicate role"),
        ("role r >password", "Error in role declaration"),
        ("role a,b", "invalid role name"),
        ("user ann role=reader", "role does not exist"),
    ] {
        fs::write(&file, text).unwrap();
        refuses(&mut admin, "ACL LOAD", reason);
    }
    assert_eq!(admin.run("ACL LIST"), list);
    fs::write(&file, "role reader +get ~c:*\nuser ann on >secret role=reader\n").unwrap();
    ok(&mut admin, "ACL LOAD");
    refuses(&mut ann, "GET a:1", "NOPERM");
}

#[test]
fn the_configuration_file_has_the_roles() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.conf");
    fs::write(&file, "user ann on >secret role=reader\nrole reader +get ~a:*\nrole unused\n").unwrap();
    let mut server = Server::kvcore(2, &[file.to_str().unwrap()]);
    let mut admin = server.client();
    ok(&mut admin, "ACL SETROLE app.writer +set ~b:*");
    ok(&mut admin, "ACL SETUSER ann role=reader,app.writer");
    assert_eq!(admin.run("ACL DELROLE unused"), Value::Integer(1));
    ok(&mut admin, "CONFIG REWRITE");
    server.kill();
    server.start_again();
    assert_eq!(texts(&server.client().run("ACL ROLES")), ["app.writer", "reader"]);
    ok(&mut member(&server), "SET b:1 v");

    let (code, log) = Server::kvcore_to_its_end(dir.path(), 1, &["--role", "twice", "--role", "twice"]);
    assert!(code == Some(1) && log.contains("Duplicate role"), "{log}");
}
