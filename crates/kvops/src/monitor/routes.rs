//! From a request to its answer.

use super::access::{self, Caller};
use super::response::{Refusal, Response};
use super::{Node, page, probes};
use crate::client::within;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use std::time::Duration;

/// Longer than Prometheus waits by default. A node under `CLIENT PAUSE ALL` answers nothing.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) async fn answer(node: &Node, caller: Caller, request: Parts) -> Response {
    let answered = within(ANSWER_TIMEOUT, async { Ok(route(node, caller, &request).await) }).await;
    answered.map_err(Refusal::from).flatten().unwrap_or_else(Response::from)
}

async fn route(node: &Node, caller: Caller, request: &Parts) -> Result<Response, Refusal> {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return Err(Refusal(StatusCode::METHOD_NOT_ALLOWED, "Nothing can be changed here.".into()));
    }
    let query = request.uri.query().unwrap_or_default();
    match request.uri.path() {
        "/healthz" => probes::alive(node).await,
        "/readyz" => probes::ready(node, query, &request.headers).await,
        "/metrics" => super::metrics::answer(node, access::log_in(node, caller, &request.headers).await?).await,
        "/" => page::document(node, caller, &request.headers).await,
        "/page/update" => page::update(node, caller, &request.headers, query).await,
        "/page/style.css" => Ok(page::style()),
        "/page/refresh.js" => Ok(page::script()),
        "/page/icon.svg" => Ok(page::icon()),
        _ => Err(Refusal(StatusCode::NOT_FOUND, "There are /, /metrics, /healthz and /readyz.".into())),
    }
}
