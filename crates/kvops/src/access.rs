//! How a tool reaches a user's server: the password, TLS and logging in.

use crate::Trouble;
use crate::address::{Address, Endpoint};
use crate::client::{Client, Value, within};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls::ClientConfig;

/// Longest file with a password. A device might never end.
const PASSWORD_BYTES_MAX: u64 = 64 << 10;

/// The files for TLS to a server.
pub struct TlsFiles<'a> {
    pub authorities: &'a Path,
    /// The client's certificate, and its key.
    pub identity: Option<(&'a Path, &'a Path)>,
}

pub(crate) type MakeTls<'a> = dyn Fn(&TlsFiles<'_>) -> Result<Arc<ClientConfig>, String> + 'a;

/// Takes the value out of a file as an editor has saved it.
pub(crate) type PlainValue = fn(&[u8]) -> Vec<u8>;

/// How a server, and the other nodes of its cluster, are reached.
pub(crate) struct Access {
    /// What messages call the server.
    pub name: &'static str,
    pub address: Address,
    pub tls: Option<Arc<ClientConfig>>,
    pub timeout: Duration,
}

impl Access {
    /// Connects and logs in. An error does not name the server.
    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> Result<Client, Trouble> {
        let client = Client::connect(endpoint, self.tls.as_ref(), self.timeout).await;
        let mut client = client.map_err(|error| format!("cannot connect: {error}"))?;
        let password = self.address.password.as_deref().unwrap_or_default();
        match &self.address.user {
            Some(user) => client.queue(&[&b"AUTH"[..], user, password]),
            None if password.is_empty() => return Ok(client),
            None => client.queue(&[&b"AUTH"[..], password]),
        }
        let why = match within(self.timeout, client.reply()).await.map_err(|error| error.to_string())? {
            // One password may be given for two servers, of which only one has any.
            Value::Error(error) if error.contains("without any password configured") => return Ok(client),
            Value::Error(error) if error.starts_with("DENIED") => "it is in protected mode (DENIED)",
            Value::Error(error) if error.starts_with("ERR max number of clients") => "it has too many clients",
            // The server's text may quote the password.
            Value::Error(_) => "it refuses the user or the password",
            _ => return Ok(client),
        };
        Err(why.to_owned())
    }
}

/// `flag`: the option that has named the file.
pub(crate) fn read_password(flag: &str, path: &Path) -> Result<Vec<u8>, Trouble> {
    let fault = |why: String| format!("{flag} {}: {why}", path.display());
    let mut content = Vec::new();
    let read = File::open(path).and_then(|file| file.take(PASSWORD_BYTES_MAX + 1).read_to_end(&mut content));
    if read.map_err(|error| fault(error.to_string()))? as u64 > PASSWORD_BYTES_MAX {
        return Err(fault("it is too long for a password".to_owned()));
    }
    Ok(content)
}
