//! `/healthz` and `/readyz`. They need no credentials, and do not count as clients or commands of the node.

use super::response::{Refusal, Response, text_response};
use super::{Node, Role, Status};
use crate::client::within;
use hyper::StatusCode;
use std::time::Duration;

/// A core that takes longer for a sign of life counts as stuck.
const CORE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the loops of all cores turn. They do during a load and beside a long script too.
pub async fn alive(node: &Node) -> Result<Response, Refusal> {
    let answered = async {
        (node.ping_cores)().await;
        Ok(())
    };
    within(CORE_TIMEOUT, answered).await.map_err(|_| not_ready("A core does not answer."))?;
    Ok(text_response("alive"))
}

/// Whether clients should be sent here. `query` may ask for a role.
pub async fn ready(node: &Node, query: &str) -> Result<Response, Refusal> {
    let mut wanted = None;
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        wanted = Some(match (&*name, &*value) {
            ("role", "primary" | "master") => "primary",
            ("role", "replica" | "slave") => "replica",
            // A misspelt check must not pass on every node.
            _ => return Err(Refusal(StatusCode::BAD_REQUEST, "Only role=primary or role=replica may be asked for.".into())),
        });
    }
    alive(node).await?;
    readiness((node.status)(), wanted).map(text_response)
}

/// The node's role, if it is ready in the `wanted` one.
fn readiness(Status { role, is_loading, is_ending }: Status, wanted: Option<&str>) -> Result<&'static str, Refusal> {
    let name = match role {
        _ if is_ending => return Err(not_ready("The node is shutting down.")),
        _ if is_loading => return Err(not_ready("The node is loading its data.")),
        Role::Replica { is_link_up: false } => return Err(not_ready("The link to the primary is down.")),
        // Without a role it stays ready: its Sentinels may reach it only through a service of ready nodes.
        Role::Primary { is_fenced: true } if wanted == Some("primary") => return Err(not_ready("The primary is fenced.")),
        Role::Primary { .. } => "primary",
        Role::Replica { .. } => "replica",
        Role::Sentinel => "sentinel",
    };
    if wanted.is_some_and(|wanted| wanted != name) { Err(not_ready(format!("The node is a {name}."))) } else { Ok(name) }
}

fn not_ready(why: impl Into<String>) -> Refusal {
    Refusal(StatusCode::SERVICE_UNAVAILABLE, why.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_is_ready_for_its_roles() {
        let ready = |role, is_loading, is_ending| {
            [None, Some("primary"), Some("replica")]
                .map(|wanted| readiness(Status { role, is_loading, is_ending }, wanted).is_ok())
        };
        let primary = Role::Primary { is_fenced: false };
        assert_eq!(ready(primary, false, false), [true, true, false]);
        assert_eq!(ready(primary, true, false), [false; 3]);
        assert_eq!(ready(primary, false, true), [false; 3]);
        assert_eq!(ready(Role::Primary { is_fenced: true }, false, false), [true, false, false]);
        assert_eq!(ready(Role::Replica { is_link_up: true }, false, false), [true, false, true]);
        assert_eq!(ready(Role::Replica { is_link_up: false }, false, false), [false; 3]);
        assert_eq!(ready(Role::Sentinel, false, false), [true, false, false]);
    }
}
