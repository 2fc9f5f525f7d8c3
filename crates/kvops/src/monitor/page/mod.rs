//! The status page.
//!
//! All HTML is written here, by maud, which escapes what it is given. The browser's script only fetches `page/update` once a
//! second and merges it into the document. Nothing runs here while nobody looks: the node keeps the history of latency, and
//! other charts consist of what these requests have seen.

mod chart;
mod format;
mod history;
mod sections;
mod verdict;
mod viewer;
mod widgets;

use super::access::{self, Caller};
use super::response::{Refusal, Response, response};
use super::{Node, StuckThread};
use crate::client::within;
use crate::info::Fields;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderMap};
use maud::{DOCTYPE, Markup, html};
use sections::Shown;
use std::io::ErrorKind;
use std::time::Duration;
use verdict::{Finding, Level};
use viewer::{Failure, Viewer};

const HTML: &str = "text/html; charset=utf-8";
/// After so long without an answer to the login and INFO, the page says that the node is silent.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a request shows no sections.
enum Obstacle {
    /// The caller may not see the page.
    Access(Refusal),
    /// The node cannot tell its state just now. The page says so, and goes on asking.
    Node(Finding),
    /// A vital thread is stuck, so the commands of some sections would get no answer.
    Stuck,
}

#[derive(Clone, Copy)]
enum Occasion {
    /// The page is opened or reloaded.
    Load,
    Update(Shown),
}

pub(crate) async fn document(node: &Node, caller: Caller, headers: &HeaderMap) -> Result<Response, Refusal> {
    let parts = parts(node, caller, headers, Occasion::Load).await?;
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { "kvcore" }
                link rel="icon" href="page/icon.svg";
                link rel="stylesheet" href="page/style.css";
                script src="page/refresh.js" defer {}
            }
            body data-anonymous[!headers.contains_key(AUTHORIZATION)] {
                header {
                    h1 { img src="page/icon.svg" alt="" width="22" height="22"; "kvcore" span #host {} }
                    label { input #keys type="checkbox" role="switch" autocomplete="off"; "Show keys and values" }
                    label { input #live type="checkbox" role="switch" autocomplete="off" checked; "Live" }
                }
                main { (parts) }
                footer { span #updated { "Without JavaScript, reload to update." } a href="metrics" { "Metrics" } }
            }
        }
    };
    Ok(response(HTML, page.into_string()))
}

/// The contents of `main`. Keys and values are sent only with `keys=yes`.
///
/// A page that was opened without a login sends `anonymous=yes`, and gets 403 instead of 401. The browser would otherwise hold the
/// answer back behind its login dialog, and the page could not say what has happened.
pub(crate) async fn update(node: &Node, caller: Caller, headers: &HeaderMap, query: &str) -> Result<Response, Refusal> {
    let has = |wanted| query.split('&').any(|pair| pair == wanted);
    let shown = if has("keys=yes") { Shown::WithKeys } else { Shown::WithoutKeys };
    match parts(node, caller, headers, Occasion::Update(shown)).await {
        Err(Refusal(StatusCode::UNAUTHORIZED, why)) if has("anonymous=yes") => Err(Refusal(StatusCode::FORBIDDEN, why)),
        parts => Ok(response(HTML, parts?.into_string())),
    }
}

pub(crate) fn style() -> Response {
    response("text/css; charset=utf-8", include_str!("assets/style.css"))
}

pub(crate) fn script() -> Response {
    response("text/javascript; charset=utf-8", include_str!("assets/refresh.js"))
}

pub(crate) fn icon() -> Response {
    response("image/svg+xml", include_str!("assets/icon.svg"))
}

/// The verdict and the sections. If there is only a verdict, the script keeps the old sections and marks them as such.
async fn parts(node: &Node, caller: Caller, headers: &HeaderMap, occasion: Occasion) -> Result<Markup, Refusal> {
    let mut causes = Vec::new();
    let findings = match look(node, caller, headers, occasion, &mut causes).await {
        Ok(parts) => return Ok(parts),
        Err(Obstacle::Access(refusal)) => return Err(refusal),
        Err(Obstacle::Node(finding)) => vec![finding],
        Err(Obstacle::Stuck) => Vec::new(),
    };
    Ok(verdict::render([sections::threads::findings(node), findings, causes].concat(), &[]))
}

/// `causes` gets the findings on latency. They are asked for first, because INFO waits for a slow script and they do not.
async fn look(
    node: &Node,
    caller: Caller,
    headers: &HeaderMap,
    occasion: Occasion,
    causes: &mut Vec<Finding>,
) -> Result<Markup, Obstacle> {
    let shown = if let Occasion::Update(shown) = occasion { shown } else { Shown::WithoutKeys };
    let first = async {
        let mut clients = access::log_in(node, caller, headers).await?;
        if (node.stuck_threads)().iter().any(StuckThread::is_vital) {
            return Err(Obstacle::Stuck);
        }
        let viewer = Viewer::of(headers);
        if matches!(occasion, Occasion::Load) {
            viewer.forget_refusals();
        }
        let latency = sections::ask_latency(node, &viewer, &mut clients.node, shown).await?;
        causes.extend_from_slice(latency.findings());
        let info = viewer.ask(&mut clients.node, &["INFO", "all"]).await;
        Ok::<_, Obstacle>((clients, viewer, latency, info, (node.ask_cores)().await))
    };
    let (mut clients, viewer, latency, info, admission) = within(SILENCE_TIMEOUT, async { Ok(first.await) }).await??;
    let info = match info {
        Ok(reply) => Ok(reply.text().into_owned()),
        Err(Failure::Io(error)) => return Err(error.into()),
        Err(Failure::Refused(error)) => Err(error),
    };
    let info = info.as_deref().map(Fields::of_lines);
    Ok(sections::render(node, &mut clients, &viewer, latency, info.as_ref().map_err(|error| error.as_str()), &admission, shown)
        .await?)
}

impl From<Refusal> for Obstacle {
    fn from(refusal: Refusal) -> Obstacle {
        match refusal {
            Refusal(StatusCode::SERVICE_UNAVAILABLE, why) => {
                Obstacle::Node(Finding::new(Level::Problem, "The node is unreachable", why))
            }
            _ => Obstacle::Access(refusal),
        }
    }
}

impl From<std::io::Error> for Obstacle {
    fn from(error: std::io::Error) -> Obstacle {
        if error.kind() != ErrorKind::TimedOut {
            return Refusal::from(error).into();
        }
        let why = "CLIENT PAUSE, a long command or a script is holding its clients. This page keeps asking.";
        Obstacle::Node(Finding::new(Level::Problem, "The node is paused or busy", why))
    }
}
