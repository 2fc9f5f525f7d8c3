//! The directory or bucket of an archive. Objects are only ever put whole, read whole, listed and deleted.

use crate::Trouble;
use crate::catalog::{Catalog, Object};
use crate::object::{self, Content, Name, OBJECT_BYTES_MAX};
use crate::report::{self, Repeating};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const DOWNLOADS_AT_ONCE: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Store(Arc<dyn ObjectStore>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    Read,
    Write,
}

impl Store {
    pub(crate) fn open(url: &str, used: Use, asks_instance: bool) -> Result<Store, Trouble> {
        if let Some(directory) = url.strip_prefix("file://").filter(|path| path.starts_with('/')) {
            let fault = |error: &dyn std::fmt::Display| format!("The archive {directory} cannot be opened: {error}");
            if used == Use::Write {
                std::fs::create_dir_all(directory).map_err(|error| fault(&error))?;
            }
            let files = LocalFileSystem::new_with_prefix(directory).map_err(|error| fault(&error))?;
            return Ok(Store(Arc::new(files.with_fsync(true).with_automatic_cleanup(true))));
        }
        let place = url.strip_prefix("s3://").ok_or("An archive is s3://BUCKET/PREFIX or file:///DIRECTORY.")?;
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
        let bucket = s3(asks_instance)?.with_bucket_name(bucket).build().map_err(|error| with_causes(&error))?;
        Ok(Store(Arc::new(PrefixStore::new(bucket, prefix))))
    }

    /// Files that are no objects of an archive are left out.
    pub(crate) async fn list(&self) -> Result<Catalog, Trouble> {
        let mut catalog = Catalog::default();
        let mut listing = self.0.list(None);
        while let Some(entry) =
            listing.try_next().await.map_err(|error| format!("The archive cannot be listed: {}", with_causes(&error)))?
        {
            if let Some(name) = Name::parse(entry.location.as_ref()) {
                catalog.add(Object { name, bytes: entry.size });
            }
        }
        Ok(catalog)
    }

    /// Tries until the store has the object.
    pub(crate) async fn put(&self, name: &Name, frame: Vec<u8>) {
        let payload = PutPayload::from(frame);
        let mut has_failed = false;
        while let Err(error) = self.0.put(&Path::from(name.to_string()), payload.clone()).await {
            if !std::mem::replace(&mut has_failed, true) {
                report::log(&format!("The store does not take {name}, which is tried again: {}", with_causes(&error)));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if has_failed {
            report::log(&format!("The store has taken {name}."));
        }
    }

    /// Tries until the store answers.
    pub(crate) async fn list_patiently(&self) -> Catalog {
        let mut troubles = Repeating::default();
        loop {
            match self.list().await {
                Ok(catalog) => return catalog,
                Err(trouble) => troubles.log(trouble),
            }
            tokio::time::sleep(5 * RETRY_PAUSE).await;
        }
    }

    pub(crate) async fn get(&self, name: &Name) -> Result<Content, Trouble> {
        let fault = |error| format!("The object {name} cannot be read: {}", with_causes(&error));
        let found = self.0.get(&Path::from(name.to_string())).await.map_err(fault)?;
        if found.meta.size > OBJECT_BYTES_MAX {
            return Err(format!("The object {name} is damaged: it is too long."));
        }
        object::decode(name, &found.bytes().await.map_err(fault)?)
    }

    /// The contents in this order. The next few are read meanwhile.
    pub(crate) fn get_all<'a>(
        &'a self,
        objects: &'a [&'a Object],
    ) -> impl Stream<Item = (&'a Object, Result<Content, Trouble>)> + Unpin {
        Box::pin(
            stream::iter(objects)
                .map(move |object| async move { (*object, self.get(&object.name).await) })
                .buffered(DOWNLOADS_AT_ONCE),
        )
    }

    pub(crate) async fn delete(&self, name: &Name) -> Result<(), Trouble> {
        match self.0.delete(&Path::from(name.to_string())).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(format!("The object {name} cannot be deleted: {}", with_causes(&error))),
        }
    }
}

/// The settings of the variables `AWS_…`, and of the files that AWS's own tools read.
fn s3(asks_instance: bool) -> Result<AmazonS3Builder, Trouble> {
    let retries = RetryConfig { max_retries: 5, retry_timeout: Duration::from_secs(60), ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::from_env().with_retry(retries);
    let has = |builder: &AmazonS3Builder, key| builder.get_config_value(&key).is_some();
    let has_credentials = |builder: &AmazonS3Builder| {
        has(builder, Key::AccessKeyId)
            || has(builder, Key::ContainerCredentialsRelativeUri)
            || (has(builder, Key::WebIdentityTokenFile) && has(builder, Key::RoleArn))
            || (has(builder, Key::ContainerCredentialsFullUri) && has(builder, Key::ContainerAuthorizationTokenFile))
    };
    let needs_keys = !has_credentials(&builder);
    for (name, value) in profile() {
        let key = match &*name {
            "aws_access_key_id" if needs_keys => Key::AccessKeyId,
            "aws_secret_access_key" if needs_keys => Key::SecretAccessKey,
            "aws_session_token" if needs_keys => Key::Token,
            "region" => Key::Region,
            "endpoint_url" => Key::Endpoint,
            _ => continue,
        };
        if !has(&builder, key) {
            builder = builder.with_config(key, value);
        }
    }
    if !has_credentials(&builder) && !asks_instance {
        let remedy =
            "Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --instance-credentials to ask the metadata service";
        return Err(format!("There are no credentials for S3. {remedy}."));
    }
    let is_plain = [Key::Endpoint, Key::S3Endpoint]
        .iter()
        .any(|key| builder.get_config_value(key).is_some_and(|url| url.starts_with("http://")));
    Ok(builder.with_allow_http(is_plain))
}

/// The settings of the profile `AWS_PROFILE` in `~/.aws/credentials` and then in `~/.aws/config`.
fn profile() -> Vec<(String, String)> {
    let profile = std::env::var("AWS_PROFILE").unwrap_or_else(|_| "default".to_owned());
    let mut settings = Vec::new();
    for (variable, file) in [("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"), ("AWS_CONFIG_FILE", ".aws/config")] {
        let path = std::env::var_os(variable).map(PathBuf::from).or_else(|| Some(std::env::home_dir()?.join(file)));
        settings.extend(section(&path.and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default(), &profile));
    }
    settings
}

fn section(text: &str, profile: &str) -> Vec<(String, String)> {
    let mut is_inside = false;
    let mut settings = Vec::new();
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            is_inside = name.strip_prefix("profile ").unwrap_or(name).trim() == profile;
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_inside) {
            settings.push((name.trim().to_lowercase(), value.trim().to_owned()));
        }
    }
    settings
}

/// The error's text, and that of its first cause if it does not have it already.
fn with_causes(error: &object_store::Error) -> String {
    let text = error.to_string();
    match std::iter::successors(std::error::Error::source(error), |cause| cause.source()).last().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_found_in_both_forms() {
        let text = "\u{feff}[default]\r\nregion = a\r\n[profile shop]\r\nAWS_Access_Key_Id=k=\r\n[other]\r\nregion=b\r\n";
        assert_eq!(section(text, "default"), [("region".to_owned(), "a".to_owned())]);
        assert_eq!(section(text, "shop"), [("aws_access_key_id".to_owned(), "k=".to_owned())]);
    }
}
