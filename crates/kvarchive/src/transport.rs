//! HTTP for S3 and for the services that give credentials: whom to trust, how long to wait, and what a reply means.

use crate::fault::{Cause, Fault, causes};
use crate::object::OBJECT_BYTES_MAX;
use async_trait::async_trait;
use futures_util::TryStreamExt;
use hyper::body::Bytes;
use hyper::{Request, Response, StatusCode};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::path::Path;
use object_store::{Certificate, ClientOptions};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::rustls;

/// A request is given up when its reply pauses for so long.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Buffers on the way hide an upload's progress, so it gets the time for this many bytes a second. TCP notices a dead peer sooner.
const UPLOAD_RATE_MIN: u64 = 4 << 10;
/// Errors with a status of 4xx that are not the request's fault.
const PASSING_CODES: [&str; 8] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestTimeout",
    "XAmzContentChecksumMismatch",
    "XAmzContentSHA256Mismatch",
];

#[derive(Clone, Debug)]
pub(crate) struct Transport {
    options: ClientOptions,
    /// The file of the authorities that are trusted in place of the system's.
    ca_bundle: Option<String>,
    /// `None`: the next request makes one, with the authorities of that time.
    client: Arc<Mutex<Option<HttpClient>>>,
}

impl Transport {
    pub(crate) fn new(options: ClientOptions, ca_bundle: Option<String>) -> Transport {
        Transport { options: options.with_timeout_disabled(), ca_bundle, client: Arc::default() }
    }

    async fn client(&self) -> Result<HttpClient, Fault> {
        let mut kept = self.client.lock().await;
        if let Some(client) = &*kept {
            return Ok(client.clone());
        }
        let mut options = self.options.clone();
        if let Some(file) = &self.ca_bundle {
            let fault = |why: String| Fault::new(Cause::Refused, format!("AWS_CA_BUNDLE or ca_bundle names {file:?}: {why}"));
            let text = std::fs::read(file).map_err(|error| fault(error.to_string()))?;
            let authorities = Certificate::from_pem_bundle(&text).ok().filter(|authorities| !authorities.is_empty());
            for authority in authorities.ok_or_else(|| fault("it has no certificates in PEM".to_owned()))? {
                options = options.with_root_certificate(authority).with_no_system_certificates(true);
            }
        }
        Ok(kept.insert(ReqwestConnector::default().connect(&options)?).clone())
    }

    /// Of a body that is too long for an object, it reads just enough to show that.
    async fn exchange(&self, request: HttpRequest) -> Result<Response<Bytes>, Fault> {
        let host = request.uri().authority().map_or("", |host| host.as_str().rsplit('@').next().unwrap_or_default()).to_owned();
        let silent = |_| Fault::new(Cause::Passing, format!("{host} does not answer"));
        let upload_time = Duration::from_secs(request.body().content_length() as u64 / UPLOAD_RATE_MIN);
        let client = self.client().await?;
        let (head, body) = match timeout(SILENCE_MAX + upload_time, client.execute(request)).await.map_err(silent)? {
            Ok(response) => response.into_parts(),
            Err(error) => {
                let fault = broken(&host, &error);
                self.client.lock().await.take_if(|_| fault.cause() == Cause::Refused);
                return Err(fault);
            }
        };
        let mut pieces = body.bytes_stream();
        let mut body = Vec::new();
        while body.len() as u64 <= OBJECT_BYTES_MAX
            && let Some(piece) =
                timeout(SILENCE_MAX, pieces.try_next()).await.map_err(silent)?.map_err(|error| broken(&host, &error))?
        {
            body.extend_from_slice(&piece);
        }
        Ok(Response::from_parts(head, body.into()))
    }

    async fn ask_s3(&self, request: HttpRequest) -> Result<HttpResponse, Fault> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let mut response = self.exchange(request).await?;
        if !response.status().is_success() {
            return Err(refusal(&response));
        }
        if is_listing {
            *response.body_mut() = without_odd_keys(response.body())?.into();
        }
        Ok(response.map(Into::into))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.ask_s3(request).await.map_err(|fault| HttpError::new(HttpErrorKind::Unknown, fault))
    }
}

impl reqsign_core::HttpSend for Transport {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let response = self.exchange(request.map(Into::into)).await;
        response.map_err(|fault| reqsign_core::Error::unexpected(fault.to_string()).with_source(fault))
    }
}

/// For a request without a whole reply.
fn broken(host: &str, error: &HttpError) -> Fault {
    let why = causes(error).last().map(ToString::to_string).unwrap_or_default();
    let (cause, advice) = match causes(error).find_map(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => (Cause::Refused, ". AWS_CA_BUNDLE names the authorities to trust"),
        Some(rustls::Error::InvalidMessage(_)) if error.kind() == HttpErrorKind::Connect => {
            (Cause::Refused, ". An endpoint without TLS begins with http://")
        }
        _ if error.kind() == HttpErrorKind::InvalidRequest => (Cause::Refused, ""),
        _ => (Cause::Passing, ""),
    };
    Fault::new(cause, format!("the connection to {host} fails: {why}{advice}"))
}

/// The other fields of an error repeat the request, with its token.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorDocument {
    code: String,
    message: String,
}

fn refusal(response: &Response<Bytes>) -> Fault {
    let ErrorDocument { code, message } = quick_xml::de::from_reader(&response.body()[..]).unwrap_or_default();
    let status = response.status();
    let cause = match status {
        _ if PASSING_CODES.contains(&&*code) => Cause::Passing,
        StatusCode::NOT_IMPLEMENTED => Cause::Checksum,
        StatusCode::BAD_REQUEST if message.to_lowercase().contains("checksum") => Cause::Checksum,
        StatusCode::NOT_FOUND if code != "NoSuchBucket" => Cause::Absent,
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => Cause::Passing,
        _ if status.is_server_error() => Cause::Passing,
        _ => Cause::Refused,
    };
    let name = if code.is_empty() { status.canonical_reason().unwrap_or_default() } else { &code };
    let mut text = format!("the store answers {} {name}", status.as_u16());
    if !message.is_empty() {
        text += &format!(" ({})", message.trim_end_matches('.'));
    }
    let region = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
    if let Some(region) = region.filter(|_| status.is_redirection() || status == StatusCode::BAD_REQUEST) {
        text += &format!(". The bucket needs AWS_REGION={region}");
    }
    if code == "InvalidObjectState" {
        text += ". Have the provider bring it back from cold storage first";
    }
    Fault::new(cause, text.replace(char::is_control, " "))
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListBucketResult {
    is_truncated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_continuation_token: Option<String>,
    #[serde(default)]
    contents: Vec<Entry>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    size: u64,
    last_modified: String,
}

/// S3 allows any key, but object_store fails a whole listing for one that is no path. It also takes any document for an empty listing.
fn without_odd_keys(page: &[u8]) -> Result<String, Fault> {
    let fault = |why: &dyn std::fmt::Display| Fault::new(Cause::Refused, format!("the endpoint gives no listing of S3: {why}"));
    // A key may have a null, which XML cannot. Another control character keeps it odd.
    let page = String::from_utf8_lossy(page).replace("&#x0;", "\u{1}").replace("&#0;", "\u{1}");
    let mut listing: ListBucketResult = quick_xml::de::from_str(&page).map_err(|error| fault(&error))?;
    listing.next_continuation_token.take_if(|token| token.is_empty() || !listing.is_truncated);
    if listing.is_truncated && listing.next_continuation_token.is_none() {
        return Err(fault(&"it is cut short, and does not say how to go on"));
    }
    listing.contents.retain(|entry| Path::parse(&entry.key).is_ok_and(|path| path.as_ref() == entry.key));
    quick_xml::se::to_string(&listing).map_err(|error| fault(&error))
}
