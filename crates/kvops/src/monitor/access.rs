//! Who may see more than the probes. The node decides: a request's credentials log a client in.

use super::response::Refusal;
use super::{Addresses, Connect, Node};
use crate::client::{Client, Value};
use base64::Engine;
use hyper::StatusCode;
use hyper::header::{self, HeaderMap};
use std::io;
use std::net::IpAddr;

/// What is known of an HTTP connection.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub addresses: Addresses,
    pub needs_certificate: bool,
    /// It has shown a certificate that the node trusts.
    pub has_certificate: bool,
}

/// The connections on which one request is answered, logged in as its user.
pub(crate) struct Clients {
    pub node: Client,
    /// `None`: there is no embedded Sentinel, or it has ended or does not know the user.
    pub sentinel: Option<Client>,
}

/// Browsers show this when their login dialog is cancelled.
const WHICH_USER: &str = "For the password of requirepass, the user name is \"default\".";

struct Credentials {
    user: Vec<u8>,
    password: Vec<u8>,
}

pub(crate) async fn log_in(node: &Node, caller: Caller, headers: &HeaderMap) -> Result<Clients, Refusal> {
    if caller.needs_certificate && !caller.has_certificate {
        return Err(Refusal(StatusCode::FORBIDDEN, "A client certificate is needed, because tls-auth-clients is yes.".into()));
    }
    check_host(node, caller, headers).await?;
    let credentials = headers.get(header::AUTHORIZATION).map(|value| credentials(value.as_bytes())).transpose()?;
    let own = client(&node.connect, caller, credentials.as_ref()).await?;
    let sentinel = match &node.connect_sentinel {
        Some(connect) => client(connect, caller, credentials.as_ref()).await.ok(),
        None => None,
    };
    Ok(Clients { node: own, sentinel })
}

fn credentials(header: &[u8]) -> Result<Credentials, Refusal> {
    let read = || {
        let (_, encoded) =
            header.split_at_checked("Basic ".len()).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Basic "))?;
        let decoded = base64::engine::general_purpose::STANDARD.decode(encoded.trim_ascii()).ok()?;
        let colon = decoded.iter().position(|&byte| byte == b':')?;
        let user = if colon == 0 { b"default" } else { &decoded[..colon] };
        Some(Credentials { user: user.to_vec(), password: decoded[colon + 1..].to_vec() })
    };
    read().ok_or_else(|| Refusal(StatusCode::UNAUTHORIZED, "The credentials are not in the form of HTTP Basic.".into()))
}

async fn client(connect: &Connect, caller: Caller, credentials: Option<&Credentials>) -> Result<Client, Refusal> {
    let socket = connect(caller.addresses)?;
    socket.set_nonblocking(true)?;
    let mut client = Client::new(tokio::net::UnixStream::from_std(socket)?);
    // HELLO needs no permission, and is answered during a load too.
    let mut hello: Vec<&[u8]> = vec![b"HELLO", b"2"];
    hello.extend(credentials.into_iter().flat_map(|Credentials { user, password }| [&b"AUTH"[..], user, password]));
    hello.extend([&b"SETNAME"[..], b"kvcore-monitor"]);
    let mut reply = client.call(&hello).await?;
    if reply.is_unknown_command() {
        reply = log_in_without_hello(&mut client, credentials).await?;
    }
    let Value::Error(error) = reply else { return Ok(client) };
    Err(match error.split(' ').next() {
        Some("NOAUTH") => Refusal(StatusCode::UNAUTHORIZED, format!("The node needs a user name and a password. {WHICH_USER}")),
        Some("WRONGPASS") => Refusal(StatusCode::UNAUTHORIZED, format!("The user name or the password is wrong. {WHICH_USER}")),
        Some("DENIED") => {
            Refusal(StatusCode::FORBIDDEN, "The node has no password, and protected-mode admits only this host.".into())
        }
        _ => Refusal(StatusCode::SERVICE_UNAVAILABLE, format!("The node refuses the login: {error}")),
    })
}

/// For a node with `rename-command HELLO`. An error means that the client is not logged in.
async fn log_in_without_hello(client: &mut Client, credentials: Option<&Credentials>) -> io::Result<Value> {
    if let Some(Credentials { user, password }) = credentials {
        let reply = client.call(&[&b"AUTH"[..], user, password]).await?;
        if !reply.is_unknown_command() {
            return Ok(reply);
        }
    }
    // The login is checked before all else, so any other answer to a command that exists shows that none is needed.
    for words in [&["PING"][..], &["INFO", "server"]] {
        match client.call(words).await? {
            Value::Error(error) if error.starts_with("NOAUTH") => return Ok(Value::Error(error)),
            reply if reply.is_unknown_command() => {}
            _ => return Ok(Value::Nil),
        }
    }
    Ok(Value::Error("HELLO, PING and INFO are all renamed".to_owned()))
}

/// Refuses a request on loopback for a foreign host name, unless it needs a password or has a certificate. A web site can point its
/// own name at 127.0.0.1 (DNS rebinding), and would then read the answers through the browser of somebody on this host.
async fn check_host(node: &Node, caller: Caller, headers: &HeaderMap) -> Result<(), Refusal> {
    let is_own = |host: &str| {
        let name = host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(host, |(name, _)| name);
        name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    };
    let is_foreign = !caller.has_certificate && headers.get(header::HOST).is_some_and(|host| !host.to_str().is_ok_and(is_own));
    if is_foreign && caller.addresses.local.ip().is_loopback() && client(&node.connect, caller, None).await.is_ok() {
        return Err(Refusal(
            StatusCode::FORBIDDEN,
            "The node has no password: use localhost or an IP address in the URL.".into(),
        ));
    }
    Ok(())
}
