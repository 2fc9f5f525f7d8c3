//! A store in a bucket of S3. Each call is one attempt; `store` decides about the next.

use crate::catalog::Object;
use crate::credentials::{self, Credentials};
use crate::fault::{Cause, Fault};
use crate::object::{self, Name};
use crate::report;
use crate::transport::Transport;
use hyper::body::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStoreExt, RetryConfig};
use reqsign_aws_core::Profile;
use reqsign_core::Context;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use url::Url;

pub(crate) struct Bucket {
    /// It sends a checksum with each upload, as Object Lock demands.
    s3: AmazonS3,
    without_checksums: AmazonS3,
    takes_checksums: AtomicBool,
    /// Empty, or with a slash at its end.
    prefix: String,
    credentials: Arc<Credentials>,
}

/// Some objects, and the token for the next ones.
pub(crate) type Page = (Vec<Object>, Option<String>);

impl Bucket {
    /// `place`: `BUCKET/PREFIX`. It asks nobody yet.
    pub(crate) async fn open(place: &str, asks_instance: bool) -> Result<Bucket, Fault> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let prefix = Path::parse(prefix).map_err(|_| invalid("the prefix has //, a part . or .., or a control character"))?;
        let prefix = if prefix.as_ref().is_empty() { String::new() } else { format!("{prefix}/") };

        let context = credentials::context();
        let profile = credentials::profile(&context).await?;
        let mut builder = AmazonS3Builder::new();
        let mut options = ClientOptions::new();
        for (name, value) in context.env_vars().into_iter().filter(|(name, _)| name.starts_with("AWS_")) {
            match name.to_lowercase().parse() {
                Ok(Key::Client(key)) => options = options.with_config(key, value),
                Ok(key) => builder = builder.with_config(key, value),
                Err(_) => {}
            }
        }
        let endpoint = endpoint(&context, &profile)?;
        let is_plain = endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
        if let Some(endpoint) = endpoint {
            builder = builder.with_config(Key::S3Endpoint, endpoint);
        }
        let ca_bundle = context.env_var("AWS_CA_BUNDLE").or_else(|| profile.get("ca_bundle").map(str::to_owned));
        let to_services = Transport::new(options.clone().with_allow_http(true), ca_bundle.clone());
        let credentials = Arc::new(Credentials::new(context.with_http_send(to_services), asks_instance));
        let builder = builder
            .with_bucket_name(plain_name("the bucket's name", bucket)?)
            .with_region(plain_name("the region (AWS_REGION)", profile.region().unwrap_or("us-east-1"))?)
            .with_credentials(credentials.clone())
            .with_http_connector(Transport::new(options.with_allow_http(is_plain), ca_bundle))
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_disable_bulk_delete(true);
        let without_checksums = builder.clone().build()?;
        let s3 = match builder.get_config_value(&Key::Checksum) {
            Some(_) => without_checksums.clone(),
            None => builder.with_checksum_algorithm(Checksum::SHA256).build()?,
        };
        Ok(Bucket { s3, without_checksums, takes_checksums: AtomicBool::new(true), prefix, credentials })
    }

    pub(crate) async fn list(&self, page_token: Option<String>) -> Result<Page, Fault> {
        let page = self.page(&self.prefix, PaginatedListOptions { page_token, ..PaginatedListOptions::default() }).await?;
        let objects = page.result.objects.iter().filter_map(|entry| {
            Some(Object { name: Name::parse(entry.location.as_ref().strip_prefix(&self.prefix)?)?, bytes: entry.size })
        });
        Ok((objects.collect(), page.page_token))
    }

    pub(crate) async fn put(&self, name: &Name, frame: Bytes) -> Result<(), Fault> {
        let path = self.path(name)?;
        let put = async |has_checksum| {
            let s3 = if has_checksum { &self.s3 } else { &self.without_checksums };
            self.ask(async || s3.put(&path, frame.clone().into()).await).await.map(drop)
        };
        let has_checksum = self.takes_checksums.load(Relaxed);
        match put(has_checksum).await {
            Err(fault) if fault.cause() == Cause::Checksum && put(!has_checksum).await.is_ok() => {
                if self.takes_checksums.swap(!has_checksum, Relaxed) && has_checksum {
                    report::log(&format!("Uploads go on without a checksum header, since {fault}."));
                }
                Ok(())
            }
            // The reply to an earlier attempt may have been lost, and a locked bucket takes no object twice.
            Err(fault) if fault.cause() != Cause::Passing && self.has(name, frame.len()).await => Ok(()),
            outcome => outcome,
        }
    }

    /// Asks by a listing, as an archiver need not have the right to get. Another archiver's object may have another length.
    async fn has(&self, name: &Name, bytes: usize) -> bool {
        let key = format!("{}{name}", self.prefix);
        let Ok(page) = self.page(&key, PaginatedListOptions::default()).await else { return false };
        let Some(entry) = page.result.objects.iter().find(|entry| entry.location.as_ref() == key) else { return false };
        entry.size == bytes as u64 || self.get(name).await.is_ok_and(|frame| object::decode(name, &frame).is_ok())
    }

    pub(crate) async fn get(&self, name: &Name) -> Result<Bytes, Fault> {
        let path = self.path(name)?;
        self.ask(async || self.s3.get(&path).await?.bytes().await).await
    }

    pub(crate) async fn delete(&self, name: &Name) -> Result<(), Fault> {
        let path = self.path(name)?;
        self.ask(async || self.s3.delete(&path).await).await
    }

    async fn page(&self, prefix: &str, options: PaginatedListOptions) -> Result<PaginatedListResult, Fault> {
        let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
        self.ask(async || self.s3.list_paginated(prefix, options.clone()).await).await
    }

    /// A request that is refused is made once more if the keys have been renewed.
    async fn ask<T>(&self, request: impl AsyncFn() -> object_store::Result<T>) -> Result<T, Fault> {
        let keys = self.credentials.current().await?;
        match request().await.map_err(Fault::from) {
            Err(fault) if fault.cause() == Cause::Refused && self.credentials.has_other_than(&keys).await => Ok(request().await?),
            outcome => outcome,
        }
    }

    fn path(&self, name: &Name) -> Result<Path, Fault> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| invalid(error.to_string()))
    }
}

/// `None`: it is AWS's own. A message does not repeat the endpoint, which may have a password.
fn endpoint(context: &Context, profile: &Profile) -> Result<Option<String>, Fault> {
    let variable = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"].into_iter().find_map(|name| context.env_var(name));
    let is_nested = profile.get("services").is_some() || profile.get("s3").is_some_and(|block| block.contains("endpoint_url"));
    if variable.is_none() && is_nested {
        return Err(invalid("an endpoint under `services` or `s3` in the profile is not read. Set AWS_ENDPOINT_URL_S3"));
    }
    let Some(text) = variable.as_deref().or(profile.endpoint_url()) else { return Ok(None) };
    if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid("the endpoint (AWS_ENDPOINT_URL) has a newline or another character that it cannot have"));
    }
    let url = Url::parse(&if text.contains("://") { text.to_owned() } else { format!("https://{text}") });
    match url.ok().filter(|url| matches!(url.scheme(), "http" | "https") && !text.contains(['@', '?', '#'])) {
        Some(url) => Ok(Some(url.as_str().trim_end_matches('/').to_owned())),
        None => Err(invalid("the endpoint (AWS_ENDPOINT_URL) is not of the form https://HOST[:PORT]")),
    }
}

fn plain_name<'a>(what: &str, name: &'a str) -> Result<&'a str, Fault> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte)) {
        return Err(invalid(format!("{what} is empty, or has a newline or another character that it cannot have")));
    }
    Ok(name)
}

fn invalid(text: impl Into<String>) -> Fault {
    Fault::new(Cause::Refused, text)
}
