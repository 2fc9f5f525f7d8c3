//! The keys for S3. reqsign finds them where AWS's tools do; they are looked up again when they are old or refused.

use crate::fault::{Cause, Fault, causes};
use async_trait::async_trait;
use aws_lc_rs::{digest, hmac};
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use reqsign_aws_core::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider, ECSCredentialProvider,
    IMDSv2CredentialProvider, ProcessCredentialProvider, Profile, SharedConfig,
};
use reqsign_core::time::Timestamp;
use reqsign_core::{CommandExecute, CommandOutput, Context, Error, FileRead, ProvideCredential, SigningCredential, StaticEnv};
use std::io;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::Mutex;

/// Keys that do not say when they end are looked up again after this time.
const AGE_MAX: Duration = Duration::from_secs(300);
/// Requests that fail together share one lookup.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);

/// What reqsign knows of this process. An empty variable counts as unset.
pub(crate) fn context() -> Context {
    let variables = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let envs = variables.map(|(name, value)| (name.to_string_lossy().into(), value.to_string_lossy().into())).collect();
    let environment = StaticEnv { home_dir: std::env::home_dir(), envs };
    Context::new().with_env(environment).with_file_read(Host).with_command_execute(Host).with_crypto(Host)
}

pub(crate) async fn profile(context: &Context) -> Result<Profile, Fault> {
    SharedConfig::new().load(context).await.map_err(failure("AWS's file config or credentials"))
}

#[derive(Debug)]
pub(crate) struct Credentials {
    context: Context,
    asks_instance: bool,
    kept: Mutex<Option<Kept>>,
}

#[derive(Debug)]
struct Kept {
    keys: Credential,
    looked_up: Instant,
}

impl Credentials {
    pub(crate) fn new(context: Context, asks_instance: bool) -> Credentials {
        Credentials { context, asks_instance, kept: Mutex::default() }
    }

    pub(crate) async fn current(&self) -> Result<AwsCredential, Fault> {
        self.keys(|kept| !kept.keys.is_valid() || (kept.keys.expires_in.is_none() && kept.looked_up.elapsed() > AGE_MAX)).await
    }

    /// Whether there are other keys by now than these, which the store has refused.
    pub(crate) async fn has_other_than(&self, refused: &AwsCredential) -> bool {
        self.keys(|kept| for_signing(&kept.keys) == *refused).await.is_ok_and(|keys| keys != *refused)
    }

    async fn keys(&self, is_stale: impl Fn(&Kept) -> bool) -> Result<AwsCredential, Fault> {
        let mut kept = self.kept.lock().await;
        if let Some(kept) = kept.as_ref().filter(|kept| kept.looked_up.elapsed() < LOOKUP_PAUSE || !is_stale(kept)) {
            return Ok(for_signing(&kept.keys));
        }
        let keys = match self.look_up().await.and_then(checked) {
            Ok(keys) => keys,
            // A file may be half written, or a service down. The old keys serve until they end.
            Err(fault) => kept.take().map(|kept| kept.keys).filter(|keys| keys.is_valid_at(Timestamp::now())).ok_or(fault)?,
        };
        Ok(for_signing(&kept.insert(Kept { keys, looked_up: Instant::now() }).keys))
    }

    async fn look_up(&self) -> Result<Credential, Fault> {
        let context = &self.context;
        if context.env_var("AWS_ACCESS_KEY_ID").is_some() && context.env_var("AWS_SECRET_ACCESS_KEY").is_none() {
            return Err(Fault::new(Cause::Refused, "AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not"));
        }
        let profile = profile(context).await?;
        let instance = self.asks_instance.then(|| match context.env_var("AWS_METADATA_ENDPOINT") {
            Some(endpoint) => IMDSv2CredentialProvider::new().with_endpoint(endpoint),
            None => IMDSv2CredentialProvider::new(),
        });
        // The library's chain hides the failure of its later sources, and goes on to another identity. So it gets
        // them only as sources of a role, and they are asked one by one below.
        let chain = DefaultCredentialProvider::builder().no_imds();
        let chain = match (profile.get("role_arn"), &instance) {
            (None, _) => chain.no_web_identity().no_process().no_ecs(),
            (Some(_), None) => chain,
            (Some(_), Some(instance)) => chain.imds(instance.clone()),
        };
        let mut found = chain.build().provide_credential(context).await.map_err(failure("the profile"))?;
        if found.is_none() {
            let provider = AssumeRoleWithWebIdentityCredentialProvider::default();
            found = provider.provide_credential(context).await.map_err(failure("the web identity"))?;
        }
        if found.is_none() {
            found = ProcessCredentialProvider::new().provide_credential(context).await.map_err(failure("credential_process"))?;
        }
        if found.is_none() {
            found = ECSCredentialProvider::new().provide_credential(context).await.map_err(failure("the container's role"))?;
        }
        if let Some(instance) = instance.filter(|_| found.is_none()) {
            found = instance.provide_credential(context).await.map_err(failure("the metadata service"))?;
        }
        found.ok_or_else(|| {
            let text = format!(
                "there are no credentials for S3. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, give the profile {:?} some in a \
                 file that this user can read, or have --instance-credentials ask the metadata service",
                profile.name()
            );
            Fault::new(Cause::Refused, text)
        })
    }
}

#[async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.current().await.map(Arc::new).map_err(|fault| object_store::Error::Generic { store: "S3", source: fault.into() })
    }
}

fn for_signing(keys: &Credential) -> AwsCredential {
    let token = keys.session_token.clone().filter(|token| !token.is_empty());
    AwsCredential { key_id: keys.access_key_id.clone(), secret_key: keys.secret_access_key.clone(), token }
}

/// The id and the token go into headers. Some stores take any password as the secret.
fn checked(keys: Credential) -> Result<Credential, Fault> {
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_line = |text: &str| !text.contains(char::is_control) && !text.contains(char::REPLACEMENT_CHARACTER);
    let what = if !is_word(&keys.access_key_id) {
        "access key (AWS_ACCESS_KEY_ID)"
    } else if !is_line(&keys.secret_access_key) {
        "secret key (AWS_SECRET_ACCESS_KEY)"
    } else if !keys.session_token.as_deref().is_none_or(is_word) {
        "session token (AWS_SESSION_TOKEN)"
    } else {
        return Ok(keys);
    };
    Err(Fault::new(Cause::Refused, format!("the {what} has a newline or another character that it cannot have")))
}

/// Of the error's causes only our own is told, since a parser's may quote the keys.
fn failure(source: &str) -> impl Fn(Error) -> Fault {
    move |error| match causes(&error).find_map(|cause| cause.downcast_ref::<Fault>()) {
        Some(fault) => Fault::new(fault.cause(), format!("{source} gives no credentials: {fault}")),
        None => {
            let cause = if error.is_retryable() { Cause::Passing } else { Cause::Refused };
            Fault::new(cause, format!("{source} gives no credentials: {error}").replace(char::is_control, " "))
        }
    }
}

/// Files, programs and hashes for reqsign.
#[derive(Debug)]
struct Host;

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        let fault = |error| Fault::new(Cause::Refused, format!("{path:?}: {error}"));
        std::fs::read(path).map_err(|error| Error::config_invalid("a file cannot be read").with_source(fault(error)))
    }
}

impl CommandExecute for Host {
    async fn command_execute(&self, program: &str, arguments: &[&str]) -> reqsign_core::Result<CommandOutput> {
        match tokio::time::timeout(PROGRAM_TIMEOUT, run(program, arguments)).await {
            Ok(output) => output.map_err(|error| Error::config_invalid(format!("{program}: {error}"))),
            Err(_) => Err(Error::unexpected(format!("{program} does not end")).set_retryable(true)),
        }
    }
}

/// A program that ends with the wait for it.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _has_ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// What the program says on standard error goes to the user.
async fn run(program: &str, arguments: &[&str]) -> io::Result<CommandOutput> {
    let mut running = Running(Command::new(program).args(arguments).stdout(Stdio::piped()).spawn()?);
    let mut stdout = Vec::new();
    if let Some(output) = running.0.stdout.take() {
        pipe::Receiver::from_owned_fd(output.into())?.take(1 << 20).read_to_end(&mut stdout).await?;
    }
    loop {
        if let Some(status) = running.0.try_wait()? {
            return Ok(CommandOutput { status: status.code().unwrap_or(-1), stdout, stderr: Vec::new() });
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

impl reqsign_core::crypto::CryptoProvider for Host {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), input))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }
}

fn array<const N: usize>(hash: impl AsRef<[u8]>) -> reqsign_core::Result<[u8; N]> {
    hash.as_ref().try_into().map_err(|_| Error::unexpected("a hash has another length"))
}
