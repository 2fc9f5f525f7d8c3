//! `/healthz` and `/readyz`. They need no credentials, and do not count as clients or commands of the node.

use super::admission::{Admission, ENDING, LINK_DOWN, LOADING, NO_SEAT, SKIPPED};
use super::response::{Refusal, Response, text_response};
use super::{Node, Role, Status, StuckThread};
use crate::client::within;
use hyper::{HeaderMap, StatusCode};
use std::time::Duration;

/// A probe fails if a core takes longer to answer.
const CORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Not a part of the query, so that nodes of earlier releases ignore it.
const GROUP_HEADER: &str = "replication-group";

/// Whether the loops of all cores turn, and no vital thread is stuck. That holds during a load and beside a long script too.
pub(crate) async fn alive(node: &Node) -> Result<Response, Refusal> {
    ask_cores(node).await.map(|_| passed(node, "alive"))
}

/// Whether clients should be sent here. `query` may ask for a role, and a header for a group.
pub(crate) async fn ready(node: &Node, query: &str, headers: &HeaderMap) -> Result<Response, Refusal> {
    if headers.get(GROUP_HEADER).is_some_and(|name| (node.is_other_group)(name.as_bytes())) {
        return Err(not_ready("The node has another replication-group."));
    }
    let mut wanted = None;
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        wanted = Some(match (&*name, &*value) {
            ("role", "primary" | "master") => "primary",
            ("role", "replica" | "slave") => "replica",
            // A misspelt check must not pass on every node.
            _ => return Err(Refusal(StatusCode::BAD_REQUEST, "Only role=primary or role=replica may be asked for.".into())),
        });
    }
    let admission = ask_cores(node).await?;
    readiness((node.status)(), &admission, wanted).map(|role| passed(node, role))
}

async fn ask_cores(node: &Node) -> Result<Admission, Refusal> {
    check_threads(node)?;
    let admission = within(CORE_TIMEOUT, async { Ok((node.ask_cores)().await) }).await;
    check_threads(node)?;
    admission.map_err(|_| not_ready("A core does not answer."))
}

fn check_threads(node: &Node) -> Result<(), Refusal> {
    let stuck = (node.stuck_threads)();
    if stuck.iter().any(StuckThread::is_vital) {
        return Err(not_ready(stuck.iter().map(StuckThread::sentence).collect::<Vec<_>>().join("\n")));
    }
    Ok(())
}

/// The answer of a probe that has passed: one word, and a line for each thread that is stuck all the same.
fn passed(node: &Node, word: &str) -> Response {
    let mut lines = vec![word.to_owned()];
    lines.extend((node.stuck_threads)().iter().map(StuckThread::sentence));
    text_response(lines.join("\n"))
}

/// The node's role, if it is ready in the `wanted` one: a primary for writes, a replica for reads.
fn readiness(status: Status, admission: &Admission, wanted: Option<&str>) -> Result<&'static str, Refusal> {
    let (name, outcome) = match status.role {
        _ if status.is_ending => return Err(not_ready(format!("{ENDING}."))),
        _ if status.is_loading => return Err(not_ready(format!("{LOADING}."))),
        _ if status.has_skipped_writes => return Err(not_ready(format!("{SKIPPED}."))),
        Role::Replica { is_link_up: false } => return Err(not_ready(format!("{LINK_DOWN}."))),
        // A rolling restart must not take the next member before this one votes again. A spare may serve reads all the same.
        _ if status.lacks_seat && wanted.is_none() => return Err(not_ready(format!("{NO_SEAT}."))),
        Role::Primary => ("primary", &admission.write),
        Role::Replica { .. } => ("replica", &admission.read),
        Role::Sentinel => ("sentinel", &admission.read),
    };
    // Without a role, a node that refuses commands stays ready. Those who can end the refusal (Sentinels, replicas, the other nodes
    // of a new cluster, a client that deletes keys) may reach it only through a service of ready nodes.
    let Some(wanted) = wanted else { return Ok(name) };
    match outcome.refusal() {
        _ if wanted != name => Err(not_ready(format!("The node is a {name}."))),
        Some(reason) => Err(not_ready(format!("{}. Clients get {}.", reason.title, reason.code))),
        None => Ok(name),
    }
}

fn not_ready(why: impl Into<String>) -> Refusal {
    Refusal(StatusCode::SERVICE_UNAVAILABLE, why.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::{Encryption, Outcome, Wait};

    fn status(role: Role) -> Status {
        Status {
            role,
            is_clustered: false,
            is_loading: false,
            is_ending: false,
            has_skipped_writes: false,
            lacks_seat: false,
            ping_period_s: 10,
            encryption: Encryption::default(),
        }
    }

    /// Whether the node is ready without a role, as a primary, and as a replica.
    fn ready(status: Status, read: Outcome, write: Outcome) -> [bool; 3] {
        let admission = Admission { read, write };
        [None, Some("primary"), Some("replica")].map(|wanted| readiness(status, &admission, wanted).is_ok())
    }

    #[test]
    fn each_state_is_ready_for_its_roles() {
        let ready = |status| ready(status, Outcome::Runs, Outcome::Runs);
        let primary = status(Role::Primary);
        assert_eq!(ready(primary), [true, true, false]);
        assert_eq!(ready(Status { is_loading: true, ..primary }), [false; 3]);
        assert_eq!(ready(Status { is_ending: true, ..primary }), [false; 3]);
        assert_eq!(ready(status(Role::Replica { is_link_up: true })), [true, false, true]);
        assert_eq!(ready(status(Role::Replica { is_link_up: false })), [false; 3]);
        assert_eq!(ready(status(Role::Sentinel)), [true, false, false]);
    }

    #[test]
    fn a_replica_without_a_seat_is_ready_only_for_reads() {
        let replica = Status { lacks_seat: true, ..status(Role::Replica { is_link_up: true }) };
        assert_eq!(ready(replica, Outcome::Runs, Outcome::Runs), [false, false, true]);
    }

    #[test]
    fn a_primary_without_a_majority_stays_reachable_for_its_members() {
        let refused = || Outcome::Refused("NOREPLICAS No majority".to_owned());
        assert_eq!(ready(status(Role::Primary), refused(), refused()), [true, false, false]);
        assert_eq!(refused().refusal().map(|reason| reason.title), Some("The node has no majority"));
    }

    #[test]
    fn any_refusal_counts_against_the_role_that_needs_the_command() {
        let (primary, replica) = (status(Role::Primary), status(Role::Replica { is_link_up: true }));
        let refused = || Outcome::Refused("NEW A reason without a row".to_owned());
        assert_eq!(ready(primary, Outcome::Runs, refused()), [true, false, false]);
        assert_eq!(ready(primary, Outcome::Runs, Outcome::Waits(Wait::Pause)), [true, true, false]);
        assert_eq!(ready(replica, Outcome::Runs, refused()), [true, false, true]);
        assert_eq!(ready(replica, refused(), refused()), [true, false, false]);
    }
}
