//! The first lines of the log. They are Redis's, as service scripts and test suites wait for them.

use super::log;
use kvconfig::values::LogFormat;
use kvconfig::{Config, Mode};
use kvshard::Version;
use std::io::IsTerminal;

/// Logs that the process has started.
pub(crate) fn begin(cores: usize, version: Version) {
    log::warning("oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo");
    let pid = std::process::id();
    log::warning(&format!("Redis version={version}, bits=64, commit=00000000, modified=0, pid={pid}, just started"));
    log::warning(&format!("This is kvcore {} on {cores} cores", env!("CARGO_PKG_VERSION")));
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    match arguments.next() {
        Some(_) => log::warning("Configuration loaded"),
        None => log::warning(&format!(
            "Warning: no config file specified, using the default config. In order to specify a config file use {} \
             /path/to/redis.conf",
            program.display()
        )),
    }
}

/// Logs the port once the node listens. On a terminal, and with `always-show-logo`, a log in Redis's format gets a block of lines
/// without a time.
pub(crate) fn show_endpoint(mode: Mode, config: &Config) {
    let on_terminal = log::is_printed() && !config.syslog_enabled && std::io::stdout().is_terminal();
    if (on_terminal || config.always_show_logo) && config.log_format == LogFormat::Legacy {
        log::append(&logo(mode, config.redis_version, config.shown_port(), std::process::id()));
    } else {
        log::notice(&format!("Running mode={}, port={}.", mode.name(), config.shown_port()));
    }
}

fn logo(mode: Mode, version: Version, port: u16, pid: u32) -> String {
    let mode = mode.name();
    format!(
        "\n\
         \x20   [#][#][#][#]    kvcore {} (Redis {version} compatible) 64 bit\n\
         \x20   [#][#][#][#]    Running in {mode} mode\n\
         \x20   [#][#][#][#]    Port: {port}\n\
         \x20   [#][#][#][#]    PID: {pid}\n\n",
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use kvconfig::Mode;

    #[test]
    fn the_logo_has_the_lines_that_are_waited_for() {
        let logo = super::logo(Mode::Standalone, super::Version::DEFAULT, 6379, 12);
        for line in [" Running in standalone mode\n", " Port: 6379\n", " PID: 12\n"] {
            assert!(logo.contains(line), "{logo}");
        }
    }
}
