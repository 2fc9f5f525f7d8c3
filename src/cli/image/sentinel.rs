//! The image's settings for a Sentinel, which may start from variables alone.
//!
//! The variables say where the primary is only at the first start. After that the file does, because it records failovers.

use std::fs;
use std::path::PathBuf;

use super::variables::Variable;
use super::{DEFAULT, Image, create_directory};
use kvconfig::load::{Declaration, LoadError, Loader};
use kvconfig::structures::os_reason;

/// Variables that only bitnami's image of a Sentinel has.
const SIGNS: [&str; 4] = ["MASTER_SET", "SENTINEL_QUORUM", "SENTINEL_DOWN_AFTER_MILLISECONDS", "SENTINEL_FAILOVER_TIMEOUT"];

/// Variables whose value is that of an option of the monitored primary.
const OF_PRIMARY: [(&str, &str); 5] = [
    ("SENTINEL_DOWN_AFTER_MILLISECONDS", "down-after-milliseconds"),
    ("SENTINEL_FAILOVER_TIMEOUT", "failover-timeout"),
    ("SENTINEL_MASTER_REBOOT_DOWN_AFTER_PERIOD", "master-reboot-down-after-period"),
    ("MASTER_USER", "auth-user"),
    ("MASTER_PASSWORD", "auth-pass"),
];

impl Image {
    /// Whether a container without arguments is meant to be a Sentinel.
    pub(crate) fn describes_sentinel(&self) -> bool {
        SIGNS.iter().any(|name| self.variables.has(name)) && !self.variables.has("REPLICATION_MODE")
    }

    /// The file of a Sentinel whose arguments name none. The first start creates it, as a copy of a mounted one or empty.
    pub(crate) fn sentinel_file(&mut self) -> Result<PathBuf, LoadError> {
        let mut path = PathBuf::from("sentinel.conf");
        if let Some(directory) = self.variables.take("SENTINEL_DATA_DIR")? {
            create_directory(&directory.name, directory.path())?;
            path = directory.path().join(path);
        }
        let mounted = self.first_file(&["{}-sentinel/mounted-etc/sentinel.conf", "{}-sentinel/etc/sentinel.conf"]);
        if !fs::metadata(&path).is_ok_and(|file| file.len() > 0) {
            let written = mounted.map_or(Ok(Vec::new()), fs::read).and_then(|text| fs::write(&path, text));
            written.map_err(|error| LoadError::Image(format!("Can't create {}: {}.", path.display(), os_reason(&error))))?;
        } else if let Some(mounted) = mounted {
            let (mounted, own) = (mounted.display(), path.display());
            self.notices.push(format!("{mounted} is read only at the first start. Delete {own} to have it read again."));
        }
        Ok(path)
    }

    /// Returns the variable that has set the password.
    pub(super) fn configure_sentinel(&mut self, loader: &mut Loader) -> Result<Option<Variable>, LoadError> {
        if self.set_ports(loader, "SENTINEL_")? {
            loader.set(DEFAULT, &[b"tls-replication"], &[b"yes"])?;
        }
        if let Some(primary) = self.set_primary(loader)? {
            for (name, option) in OF_PRIMARY {
                self.pass_on(loader, name, &[b"sentinel", option.as_bytes(), &primary])?;
            }
        }
        self.pass_on_switch(loader, "SENTINEL_RESOLVE_HOSTNAMES", &[b"sentinel", b"resolve-hostnames"])?;
        self.pass_on_switch(loader, "SENTINEL_ANNOUNCE_HOSTNAMES", &[b"sentinel", b"announce-hostnames"])?;
        self.pass_on(loader, "SENTINEL_ANNOUNCE_IP", &[b"sentinel", b"announce-ip"])?;
        self.pass_on(loader, "SENTINEL_ANNOUNCE_PORT", &[b"sentinel", b"announce-port"])?;
        self.set_password(loader, &["SENTINEL_PASSWORD", "PASSWORD"])
    }

    /// Has the Sentinel monitor the variables' primary, unless its file has one. Returns the name of the primary that the other
    /// variables are about, if that is clear.
    fn set_primary(&mut self, loader: &mut Loader) -> Result<Option<Vec<u8>>, LoadError> {
        let is_monitor = |line: &Declaration| line.words.len() == 5 && line.words[0].eq_ignore_ascii_case(b"monitor");
        let is_described = self.describes_sentinel() || self.variables.has("MASTER_HOST");
        let name = self.variables.take("MASTER_SET")?;
        let host = self.variables.take("MASTER_HOST")?;
        let port = self.variables.take("MASTER_PORT_NUMBER")?.map_or(Ok(6379), |variable| variable.port())?;
        if is_described && !loader.sentinel_lines().iter().any(is_monitor) {
            let (origin, host) = host.as_ref().map_or((DEFAULT, &b"redis"[..]), |host| (&host.name, &host.value));
            let name = name.as_ref().map_or(&b"mymaster"[..], |name| &name.value);
            loader.set(origin, &[b"sentinel", b"resolve-hostnames"], &[b"yes"])?;
            loader.set(origin, &[b"sentinel", b"monitor"], &[name, host, port.to_string().as_bytes(), b"2"])?;
        }
        let is_meant = |line: &Declaration| is_monitor(line) && name.as_ref().is_none_or(|name| name.value == line.words[1]);
        let mut monitors = loader.sentinel_lines().iter_mut().filter(|line| is_meant(line));
        let (Some(monitor), None) = (monitors.next(), monitors.next()) else {
            return name.map_or(Ok(None), |name| Err(name.must_be("the name of a primary in the Sentinel's file")));
        };
        if let Some(quorum) = self.variables.take("SENTINEL_QUORUM")? {
            if !quorum.port().is_ok_and(|count| count > 0) {
                return Err(quorum.must_be("a number above 0"));
            }
            monitor.words[4] = quorum.value;
        }
        Ok(Some(monitor.words[1].clone()))
    }
}
