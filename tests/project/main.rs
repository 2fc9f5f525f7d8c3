//! The project as a whole: its house rules, its manual, its directives, and the clients and applications that people run on it.

#[path = "../harness/mod.rs"]
mod harness;

mod accounts;
mod applications;
mod clients;
mod directives;
mod figures;
mod image;
mod manual;
mod memory;
mod metrics;
mod metrics_port;
mod packaging;
mod resources;
mod status_page;
mod terminal;
mod tidy;
mod verdicts;
