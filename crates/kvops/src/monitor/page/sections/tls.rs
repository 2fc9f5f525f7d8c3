//! Which connections are encrypted, and how long the node's certificates last.

use crate::info::Fields;
use crate::monitor::page::format::seconds;
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, figures, state, table};
use crate::monitor::{Encryption, Status};
use maud::html;

/// With less time left the page warns, as the alert `KvcoreCertificateExpiring` does.
const LEFT_SECONDS_LOW: f64 = 14.0 * 86_400.0;

/// A certificate's name in INFO, and on the page.
const CERTIFICATES: [(&str, &str); 3] = [("server", "server"), ("client", "client"), ("ca", "CA")];

pub(crate) fn panel(info: &Fields<'_>, status: Status) -> Panel {
    let Encryption { tls_port, plain_port, client_certificates, for_replication, for_cluster } = status.encryption;
    let left = |(field, name)| Some((name, info.number(&format!("tls_{field}_cert_expires_in_seconds"))?));
    let certificates: Vec<_> = CERTIFICATES.into_iter().filter_map(left).collect();
    if tls_port == 0 && certificates.is_empty() {
        return Panel { summary: "Off".into(), ..Panel::note("No connection is encrypted.") };
    }
    let port = |port: u16| if port == 0 { "none".to_owned() } else { port.to_string() };
    let link = |has_tls| if has_tls { "TLS" } else { "plain" }.to_owned();
    let mut facts = vec![("TLS port", port(tls_port)), ("Plain port", port(plain_port))];
    facts.extend((tls_port != 0).then(|| ("Client certificates", client_certificates.to_owned())));
    facts.push(("Replication", link(for_replication)));
    facts.extend(status.is_clustered.then(|| ("Cluster bus", link(for_cluster))));
    let rows = certificates.iter().map(|&(name, left)| {
        let (level, condition) = condition(left);
        html! { td { (name) } td { (state(level, condition)) } td.n { @if left > 0.0 { (seconds(left)) } @else { "–" } } }
    });
    let body = html! {
        (figures(&facts))
        (table("Certificates", &[Text("Certificate"), Text("State"), Number("Time left")], rows, 0))
    };
    let summary = match (tls_port, plain_port) {
        (0, _) => "Only to other nodes",
        (_, 0) => "For all clients over TCP",
        _ => "Beside a plain port",
    };
    Panel { summary: summary.into(), body, findings: findings(&certificates) }
}

fn condition(left_seconds: f64) -> (Level, &'static str) {
    match left_seconds {
        ..=0.0 => (Level::Problem, "expired"),
        ..LEFT_SECONDS_LOW => (Level::Warning, "expires soon"),
        _ => (Level::Good, "valid"),
    }
}

fn findings(certificates: &[(&str, f64)]) -> Vec<Finding> {
    let kinds = [
        (Level::Problem, "A certificate has expired", "Clients and nodes that check it refuse to connect."),
        (Level::Warning, "A certificate expires soon", "Renew it, and have the node load it."),
    ];
    let finding = |(level, title, advice)| {
        let names: Vec<_> = certificates.iter().filter(|(_, left)| condition(*left).0 == level).map(|(name, _)| *name).collect();
        (!names.is_empty()).then(|| Finding::new(level, title, format!("This concerns: {}. {advice}", names.join(", "))))
    };
    kinds.into_iter().filter_map(finding).collect()
}
