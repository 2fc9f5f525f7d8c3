//! Starts in the image, from arguments and variables to the configuration. `tests/project/image.rs` runs the program that way.

use std::ffi::OsString;
use std::fs;

use super::Environment;
use crate::cli::{Invocation, Launch, invocation};
use kvconfig::{Directive, Mode};

/// A container's root. In all texts, `~` stands for its path.
struct Container(tempfile::TempDir);

impl Container {
    fn with(files: &[(&str, &[u8])]) -> Container {
        let root = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        Container(root)
    }

    /// Semicolons separate the variables.
    fn attempt(&self, variables: &str, command: &str) -> Result<Launch, String> {
        let own = |text: &str| OsString::from(text.replace('~', self.0.path().to_str().unwrap()));
        let pairs = variables.split(';').chain(["KVCORE_IMAGE=yes"]).filter_map(|pair| pair.split_once('='));
        let variables = pairs.map(|(name, value)| (name.trim().into(), own(value))).collect();
        let arguments: Vec<OsString> = command.split(' ').map(own).collect();
        match invocation(&arguments, &Environment { variables, root: self.0.path().to_owned() }, || Ok(Vec::new())) {
            Ok(Invocation::Serve(launch)) => Ok(*launch),
            Ok(other) => panic!("{other:?}"),
            Err(exit) => Err(exit.message),
        }
    }

    /// Checks `directive=value` pairs, which semicolons separate.
    #[track_caller]
    fn check(&self, variables: &str, command: &str, expected: &str) -> Launch {
        let launch = self.attempt(variables, command).unwrap();
        for (name, value) in expected.split(';').filter_map(|pair| pair.trim().split_once('=')) {
            let seen = Directive::find(name.as_bytes()).unwrap().text(&launch.config);
            assert_eq!(String::from_utf8_lossy(&seen), value, "{name} with {variables}");
        }
        launch
    }
}

fn sentinel_lines(launch: &Launch) -> Vec<String> {
    launch.declared.sentinel.iter().map(|line| String::from_utf8(line.words.join(&b' ')).unwrap()).collect()
}

#[test]
fn variables_become_directives_in_each_spelling() {
    let container = Container::with(&[("secret", b"\xEF\xBB\xBFa \"b\"\r\n")]);
    for (variables, expected) in [
        ("", "protected-mode=no; appendonly=no; requirepass="),
        ("REDIS_PASSWORD=#a b\n\\x41'", "requirepass=#a b\n\\x41'; masterauth="),
        ("VALKEY_PASSWORD_FILE=~/secret; REDIS_PASSWORD=", "requirepass=a \"b\""),
        ("REDIS_PORT=7000; REDIS_PORT_NUMBER=7000; VALKEY_AOF_ENABLED=True", "port=7000; appendonly=yes"),
        ("REDIS_PORT=tcp://10.0.0.1:6379; REDIS_SERVICE_HOST=h; REDIS_PORT_6379_TCP_ADDR=h", "port=6379"),
        ("REDIS_REPLICATION_MODE=master; REDIS_PASSWORD=p", "masterauth=p; replicaof="),
        ("VALKEY_REPLICATION_MODE=replica; VALKEY_PRIMARY_HOST=h; VALKEY_PRIMARY_PASSWORD=p", "replicaof=h 6379; masterauth=p"),
        ("REDIS_RDB_POLICY=900#1 60#5", "save=900 1 60 5"),
        ("REDIS_RDB_POLICY_DISABLED=yes; REDIS_ACLFILE=/users", "save=; aclfile=/users"),
        ("REDIS_ALLOW_REMOTE_CONNECTIONS=no", "bind=127.0.0.1 -::1"),
        ("VALKEY_EXTRA_FLAGS=--maxmemory 1kb --save ''; REDIS_ARGS=--requirepass p", "maxmemory=1024; save=; requirepass=p"),
        (
            "REDIS_TLS_ENABLED=yes; REDIS_TLS_KEY_FILE=k; REDIS_TLS_AUTH_CLIENTS=false",
            "port=0; tls-port=6379; tls-auth-clients=no",
        ),
        ("REDIS_TLS_ENABLED=1; REDIS_TLS_PORT=7; REDIS_PORT=0; REDIS_REPLICATION_MODE=master", "tls-port=7; tls-replication=yes"),
        ("REDIS_NODES=a b; REDIS_PASSWORD=p; REDIS_TLS_ENABLED=yes", "cluster-enabled=yes; masterauth=p; tls-cluster=yes"),
        ("REDIS_DATA_DIR=~/new", "appendonly=yes"),
    ] {
        assert_eq!(container.check(variables, "valkey-server", expected).notices, [""; 0], "{variables}");
    }
}

#[test]
fn the_log_names_each_variable_that_has_no_effect() {
    let container = Container::with(&[]);
    for (variables, command, name) in [
        ("REDIS_PASS=secret", "kvcore", "REDIS_PASS "),
        ("redis_password=secret", "kvcore", "redis_password "),
        ("REDIS_TLS_CERT_FILE=c", "kvcore", "REDIS_TLS_CERT_FILE "),
        ("REDIS_PASSWORD=a; VALKEY_PASSWORD=secret", "kvcore", "VALKEY_PASSWORD "),
        ("REDIS_PASSWORD=secret", "kvcore --requirepass a", "REDIS_PASSWORD "),
        ("REDIS_MASTER_HOST=h", "kvcore", "REDIS_MASTER_HOST "),
        ("REDIS_NODES=a; REDIS_CLUSTER_CREATOR=yes", "kvcore", "REDIS_CLUSTER_CREATOR "),
        ("REDIS_TLS_ENABLED=yes; REDIS_TLS_PORT_NUMBER=6380", "kvcore", "REDIS_TLS_ENABLED leaves port 6379 open"),
        ("REDIS_SENTINEL_DATA_DIR=~; REDIS_TLS_ENABLED=yes", "redis-sentinel", "REDIS_TLS_ENABLED "),
        ("KVCORE_IMAGE=no; REDIS_PASSWORD=secret", "kvcore", "REDIS_PASSWORD "),
    ] {
        let notices = container.attempt(variables, command).unwrap().notices;
        assert!(matches!(&notices[..], [only] if only.starts_with(name) && !only.contains("secret")), "{variables}: {notices:?}");
    }
}

#[test]
fn outside_the_image_no_variable_counts() {
    let launch = Container::with(&[]).check("KVCORE_IMAGE=no; REDIS_PORT=1", "kvcore", "port=6379; protected-mode=yes");
    assert!(!launch.declared.needs_password);
    let environment = Environment { variables: vec![("REDIS_PORT".into(), "1".into())], ..Environment::default() };
    assert!(environment.image().is_none() && environment.switched_off().is_empty());
}

#[test]
fn a_bad_variable_ends_the_start_and_is_named() {
    let container = Container::with(&[("empty", b"\n"), ("s.conf", b"sentinel monitor m 127.0.0.1 1 2\n")]);
    for (variables, command, message) in [
        ("ALLOW_EMPTY_PASSWORD=perhaps", "kvcore", "ALLOW_EMPTY_PASSWORD must be yes or no"),
        ("REDIS_TLS_ENABLED=on", "kvcore", "REDIS_TLS_ENABLED must be yes or no"),
        ("REDIS_TLS_ENABLED=yes; REDIS_TLS_PORT=0", "kvcore", "REDIS_TLS_PORT must be above 0"),
        ("REDIS_TLS_ENABLED=yes; REDIS_TLS_AUTH_CLIENTS=x", "kvcore", "REDIS_TLS_AUTH_CLIENTS sets tls-auth-clients: "),
        ("REDIS_REPLICATION_MODE=boss", "kvcore", "must be master, slave or replica"),
        ("REDIS_REPLICATION_MODE=slave", "kvcore", "needs REDIS_MASTER_HOST"),
        ("REDIS_PASSWORD_FILE=~/missing", "kvcore", "/missing is empty or cannot be read"),
        ("REDIS_MASTER_PASSWORD_FILE=~/empty", "kvcore", "/empty is empty"),
        ("REDIS_PORT=1\nbind *", "kvcore", "REDIS_PORT must be a port number"),
        ("REDIS_RDB_POLICY=900", "kvcore", "REDIS_RDB_POLICY sets save: "),
        ("REDIS_OVERRIDES_FILE=~/missing", "kvcore", "can't open config file"),
        ("REDIS_EXTRA_FLAGS=--requirepass \"a", "kvcore", "REDIS_EXTRA_FLAGS has unbalanced quotes"),
        ("REDIS_EXTRA_FLAGS=~/empty", "kvcore ~/s.conf", "both name a configuration file"),
        ("REDIS_MASTER_SET=other", "redis-sentinel ~/s.conf", "REDIS_MASTER_SET must be the name of a primary"),
        ("REDIS_SENTINEL_QUORUM=0", "redis-sentinel ~/s.conf", "REDIS_SENTINEL_QUORUM must be a number above 0"),
    ] {
        let refusal = container.attempt(variables, command).unwrap_err();
        assert!(refusal.contains(message), "{variables}: {refusal}");
    }
}

#[test]
fn the_order_is_file_variables_flags_arguments() {
    let container = Container::with(&[("a.conf", b"port 1\nappendonly yes\nsave 1 1\nhz 1\ntimeout 1\n")]);
    let variables = "REDIS_PORT=2; REDIS_AOF_ENABLED=no; REDIS_RDB_POLICY=2#2; REDIS_EXTRA_FLAGS=--port 3 --hz 3";
    container.check(variables, "kvcore ~/a.conf --hz 4", "timeout=1; appendonly=no; save=2 2; port=3; hz=4");
}

#[test]
fn protected_mode_counts_in_each_form_of_file() {
    let utf16: Vec<u8> = "\u{feff}protected-mode yes\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in [&b"\xEF\xBB\xBFprotected-mode yes\r\n"[..], b"# a\r\"Protected-Mode\" yes\r", &utf16] {
        let container = Container::with(&[("a.conf", text)]);
        for command in ["kvcore ~/a.conf", "kvcore ~/*.conf", "kvcore --include ~/a.conf"] {
            container.check("", command, "protected-mode=yes");
        }
    }
}

#[test]
fn bitnami_s_files_are_read_once() {
    let main = b"requirepass a\nhz 1\ndaemonize yes\nrename-command KEYS \"\"\n";
    let container = Container::with(&[
        ("opt/bitnami/valkey/mounted-etc/valkey.conf", main),
        ("opt/bitnami/valkey/mounted-etc/overrides.conf", b"hz 2\n"),
        ("copy.conf", main),
        ("other.conf", b"port 1\n"),
    ]);
    let launch = container.check("REDIS_DISABLE_COMMANDS=keys, FLUSHDB,flushdb", "kvcore", "requirepass=a; hz=2; daemonize=no");
    assert_eq!((launch.declared.renamed_commands.len(), launch.config_file), (2, None));
    let launch = container.check("REDIS_DISABLE_COMMANDS=KEYS", "kvcore --include ~/copy.conf", "requirepass=a");
    assert_eq!((launch.declared.renamed_commands.len(), launch.notices.len()), (1, 0));
    assert!(container.check("", "kvcore ~/other.conf", "requirepass=; hz=2").notices[0].contains("valkey.conf is not read"));
}

#[test]
fn bitnami_s_default_of_appendonly_hides_no_snapshot() {
    let container = Container::with(&[("a/dump.rdb", b""), ("b/dump.rdb", b""), ("b/appendonlydir/x", b"")]);
    container.check("REDIS_DATA_DIR=~/a", "kvcore", "appendonly=no");
    container.check("REDIS_DATA_DIR=~/b", "kvcore", "appendonly=yes");
    container.check("REDIS_DATA_DIR=~/b; REDIS_AOF_ENABLED=no", "kvcore", "appendonly=no");
}

#[test]
fn a_sentinel_starts_from_variables_and_then_from_its_file() {
    let container = Container::with(&[]);
    let variables = "VALKEY_SENTINEL_DATA_DIR=~; VALKEY_PRIMARY_HOST=h; VALKEY_PRIMARY_SET=m; VALKEY_SENTINEL_QUORUM=3; \
                     VALKEY_PRIMARY_PASSWORD=p; VALKEY_SENTINEL_PASSWORD=own; VALKEY_SENTINEL_PORT_NUMBER=7";
    let first = container.check(variables, "kvcore", "requirepass=own; port=7");
    assert_eq!((first.mode, first.notices.len()), (Mode::Sentinel, 0));
    assert_eq!(sentinel_lines(&first), ["resolve-hostnames yes", "monitor m h 6379 3", "auth-pass m p"]);
    fs::write(first.config_file.unwrap(), "sentinel monitor m promoted 6379 2\n").unwrap();
    let second = container.check(variables, "valkey-sentinel", "");
    assert_eq!(sentinel_lines(&second), ["monitor m promoted 6379 3", "auth-pass m p"]);
    let node = container.check("REDIS_MASTER_SET=m; REDIS_REPLICATION_MODE=master", "kvcore", "");
    assert_eq!(node.mode, Mode::Standalone);
}
