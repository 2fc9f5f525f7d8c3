//! The project as a whole: its house rules, its manual, its directives, and the clients and applications that people run on it.

#[path = "../harness/mod.rs"]
mod harness;

mod applications;
mod clients;
mod directives;
mod manual;
mod metrics_port;
mod resources;
mod terminal;
mod tidy;
