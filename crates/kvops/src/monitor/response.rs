//! HTTP responses, with the headers that all of them have.

use bytes::Bytes;
use http_body_util::Full;
use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use std::io;

pub(crate) type Response = hyper::Response<Full<Bytes>>;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
                      form-action 'self'; frame-ancestors 'none'";

/// Why a request gets no proper answer.
#[derive(Debug)]
pub struct Refusal(pub StatusCode, pub String);

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        Refusal(StatusCode::SERVICE_UNAVAILABLE, format!("The node cannot be asked: {error}."))
    }
}

impl From<Refusal> for Response {
    fn from(Refusal(status, text): Refusal) -> Response {
        let mut response = text_response(text);
        *response.status_mut() = status;
        let (name, value) = match status {
            StatusCode::UNAUTHORIZED => (
                header::WWW_AUTHENTICATE,
                r#"Basic realm="kvcore (with requirepass, the user name is default)", charset="UTF-8""#,
            ),
            StatusCode::METHOD_NOT_ALLOWED => (header::ALLOW, "GET, HEAD"),
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    }
}

pub(crate) fn response(content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// One line of plain text.
pub(crate) fn text_response(line: impl Into<String>) -> Response {
    response("text/plain; charset=utf-8", line.into() + "\n")
}
