//! kvcore: a Redis-compatible, thread-per-core in-memory server on io_uring.
//!
//! The library is the whole server; the program in `main.rs` installs the allocator and calls [`run`]. The exports exist for that program, for
//! benchmarks and for fuzz targets. They are not a stable interface.

mod acl;
mod cli;
mod commands;
mod coordinator;
mod core;
#[cfg(test)]
mod coroutines;
mod dispatch;
mod exchange;
#[cfg(all(feature = "fuzz", not(test)))]
pub mod fuzz;
mod node;
mod observe;
mod peers;
mod persistence;
mod reactor;
mod resolver;
#[cfg(test)]
mod simulation;
mod system;
mod tls;
mod wait;

use std::ffi::OsString;
use std::io::{BufWriter, Read};
use std::process::ExitCode;

use cli::image::Environment;
use cli::{Exit, Invocation, invocation};
use persistence::check_aof;
use system::{output, process};

pub use observe::allocator::CountingAllocator;
pub use peers::tasks::ring_wait_flags;

/// Unit tests and the simulation count memory as the program does.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Does what the process's command line asks for, and returns the exit code.
///
/// [`CountingAllocator`] must be the global allocator: `maxmemory` and INFO read its counts.
pub fn run() -> ExitCode {
    observe::panics::install_hook();
    let arguments: Vec<OsString> = std::env::args_os().collect();
    process::overwrite_arguments(&cli::secrets::masked(&arguments));
    let read_input = || {
        let mut text = Vec::new();
        std::io::stdin().read_to_end(&mut text).map(|_| text)
    };
    let environment = Environment { variables: std::env::vars_os().collect(), root: "/".into() };
    match invocation(&arguments, &environment, read_input) {
        Ok(Invocation::CheckSystem(role)) => {
            let (report, fits) = system::check(&system::Machine::this(), role);
            output::print(&report, u8::from(!fits))
        }
        Ok(Invocation::CheckAof { program, arguments }) => {
            let (mut input, mut out) = (std::io::stdin().lock(), std::io::stdout().lock());
            ExitCode::from(check_aof::run(&program, &arguments, &mut input, &mut out, persistence::check_rdb::check_preamble))
        }
        Ok(Invocation::CheckRdb(file)) => {
            let mut out = BufWriter::new(std::io::stdout().lock());
            let is_good = persistence::check_rdb::check_rdb(&file, observe::clock::wall_ms(), &mut out).unwrap_or(false);
            ExitCode::from(u8::from(!is_good))
        }
        Ok(Invocation::MergeAof(manifest)) => match persistence::merge_aof::run(&manifest) {
            Ok(told) => output::print(&told, 0),
            Err(reason) => {
                output::print_error(&reason);
                ExitCode::FAILURE
            }
        },
        Ok(Invocation::Compare(options)) => {
            let (has_name, canonical) = (kvshard::types::is_extension, kvshard::family::generic::canonical_payload);
            kvops::compare::run(&options, kvops::compare::Extensions { has_name, canonical }, kvconfig::plain_value, |files| {
                tls::for_tool("compare", files)
            })
        }
        Ok(Invocation::Traffic(options)) => {
            kvops::traffic::run(&options, kvshard::words::split, kvconfig::plain_value, |files| tls::for_tool("record", files))
        }
        Ok(Invocation::Archive(options)) => kvarchive::run(&options, |files| tls::for_tool("archive", files)),
        Ok(Invocation::Script(words)) => {
            let error = process::become_script(&words);
            output::print_error(&format!("{} can't be run: {error}", words.first().unwrap_or(&OsString::new()).display()));
            ExitCode::from(process::NOT_STARTED)
        }
        Ok(Invocation::Serve(launch)) => node::serve(*launch),
        Err(Exit { code: 0, message }) => output::print(message.trim_end(), 0),
        Err(Exit { code, message }) => {
            output::print_error(message.trim_end());
            ExitCode::from(code)
        }
    }
}
