//! The image's settings for a node with data: bitnami's files and volume, persistence, access, replication and cluster.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::variables::Variable;
use super::{DEFAULT, Image, PRODUCTS, has_argument, set_directory};
use kvconfig::load::{Declaration, LoadError, Loader, Origin, Sources};
use kvconfig::{Config, words};

/// Variables whose value is that of a directive.
const PLAIN: [(&str, &str); 5] = [
    ("ACLFILE", "aclfile"),
    ("MASTER_USER", "masteruser"),
    ("REPLICA_IP", "replica-announce-ip"),
    ("REPLICA_PORT", "replica-announce-port"),
    ("IO_THREADS", "io-threads"),
];

/// The same, for a node of a cluster.
const OF_CLUSTER: [(&str, &str); 5] = [
    ("CLUSTER_ANNOUNCE_IP", "cluster-announce-ip"),
    ("CLUSTER_ANNOUNCE_PORT", "cluster-announce-port"),
    ("CLUSTER_ANNOUNCE_BUS_PORT", "cluster-announce-bus-port"),
    ("CLUSTER_ANNOUNCE_HOSTNAME", "cluster-announce-hostname"),
    ("CLUSTER_PREFERRED_ENDPOINT_TYPE", "cluster-preferred-endpoint-type"),
];

impl Image {
    /// Returns the variable that has set the password.
    pub(super) fn configure_node(&mut self, loader: &mut Loader, sources: &Sources) -> Result<Option<Variable>, LoadError> {
        let has_file = self.read_bitnami_files(loader, sources)?;
        self.choose_directory(loader, sources, has_file)?;
        self.set_persistence(loader)?;
        self.restrict(loader)?;
        let password = self.set_password(loader, &["PASSWORD", "REQUIREPASS"])?;
        let has_tls = self.set_ports(loader, "")?;
        let (has_role, is_in_cluster) = (self.set_role(loader, sources)?, self.set_cluster(loader)?);
        if has_role || is_in_cluster {
            // A primary needs these too, once a failover has made it a replica.
            if let Some(password) = &password {
                loader.set(&password.name, &[b"masterauth"], &[&password.value])?;
            }
            if has_tls {
                loader.set(DEFAULT, &[b"tls-replication"], &[b"yes"])?;
            }
        }
        if has_tls && is_in_cluster {
            loader.set(DEFAULT, &[b"tls-cluster"], &[b"yes"])?;
        }
        self.pass_on(loader, "MASTER_PASSWORD", &[b"masterauth"])?;
        for (name, directive) in PLAIN {
            self.pass_on(loader, name, &[directive.as_bytes()])?;
        }
        self.pass_on_switch(loader, "IO_THREADS_DO_READS", &[b"io-threads-do-reads"])?;
        Ok(password)
    }

    /// Includes the files that are mounted at bitnami's paths. Returns whether the node has a main file, from there or not.
    fn read_bitnami_files(&mut self, loader: &mut Loader, sources: &Sources) -> Result<bool, LoadError> {
        let mut has_file = sources.file.is_some() || sources.input.is_some() || has_argument(sources, &["include"]);
        match self.first_file(&["{}/mounted-etc/{}.conf", "{}/etc/{}.conf"]) {
            Some(path) if !has_file => {
                loader.set(DEFAULT, &[b"include"], &[path.as_os_str().as_bytes()])?;
                // The container would end with the parent process.
                loader.set(DEFAULT, &[b"daemonize"], &[b"no"])?;
                has_file = true;
            }
            // bitnami's chart names a copy of the mounted file.
            Some(path) if !is_named(&path, sources) => {
                self.notices.push(format!("{} is not read, because the arguments name another file.", path.display()));
            }
            _ => {}
        }
        let overrides = match self.variables.take("OVERRIDES_FILE")? {
            Some(variable) => Some(variable.path().to_owned()),
            None => self.first_file(&["{}/mounted-etc/overrides.conf"]),
        };
        if let Some(path) = overrides.filter(|path| !is_named(path, sources) && !loader.has_included(path)) {
            loader.set(DEFAULT, &[b"include"], &[path.as_os_str().as_bytes()])?;
        }
        Ok(has_file)
    }

    /// Moves `dir` to where a variable or a volume of bitnami's says, and takes over bitnami's default for `appendonly` there.
    fn choose_directory(&mut self, loader: &mut Loader, sources: &Sources, has_file: bool) -> Result<(), LoadError> {
        if has_argument(sources, &["dir"]) {
            return Ok(());
        }
        if let Some(variable) = self.variables.take("DATA_DIR")? {
            set_directory(loader, &variable.name, variable.path())?;
        } else if let Some(volume) = self.bitnami_volume().filter(|_| !loader.is_mentioned("dir")) {
            if has_snapshot(loader.config()) || has_log(loader.config()) {
                let (volume, own) = (volume.display(), loader.config().dir.0.display());
                self.notices.push(format!("{volume} is not used, because {own} has data. Set REDIS_DATA_DIR to choose."));
                return Ok(());
            }
            set_directory(loader, DEFAULT, &volume)?;
        } else {
            return Ok(());
        }
        // With `appendonly yes` the node would ignore a lone snapshot.
        if !has_file && !loader.is_mentioned("appendonly") && (has_log(loader.config()) || !has_snapshot(loader.config())) {
            loader.set(DEFAULT, &[b"appendonly"], &[b"yes"])?;
        }
        Ok(())
    }

    /// bitnami's data directory, if a volume is mounted at it or above it.
    fn bitnami_volume(&self) -> Option<PathBuf> {
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let is_mounted = |path: &Path| device(path).is_some_and(|own| Some(own) != device(&self.root));
        let directories = PRODUCTS.map(|product| self.root.join("bitnami").join(product).join("data"));
        let mounted_at = |level| directories.iter().find(|directory| directory.ancestors().nth(level).is_some_and(is_mounted));
        (0..3).find_map(mounted_at).cloned()
    }

    fn set_persistence(&mut self, loader: &mut Loader) -> Result<(), LoadError> {
        self.pass_on_switch(loader, "AOF_ENABLED", &[b"appendonly"])?;
        if let Some(policy) = self.variables.take("RDB_POLICY")? {
            let numbers: Vec<&[u8]> = policy.items().flat_map(|point| point.split(|byte| *byte == b'#')).collect();
            loader.set(&policy.name, &[b"save"], &[b""])?;
            loader.set(&policy.name, &[b"save"], &numbers)?;
        } else if let Some(disabled) = self.variables.take_if("RDB_POLICY_DISABLED", true)? {
            loader.set(&disabled.name, &[b"save"], &[b""])?;
        }
        Ok(())
    }

    /// Sets who may connect, and which commands are removed.
    fn restrict(&mut self, loader: &mut Loader) -> Result<(), LoadError> {
        // As in the official image, because the clients of a published port are never local.
        if !loader.is_mentioned("protected-mode") {
            loader.set(DEFAULT, &[b"protected-mode"], &[b"no"])?;
        }
        if let Some(variable) = self.variables.take_if("ALLOW_REMOTE_CONNECTIONS", false)? {
            loader.set(&variable.name, &[b"bind"], &[b"127.0.0.1", b"-::1"])?;
        }
        let Some(commands) = self.variables.take("DISABLE_COMMANDS")? else { return Ok(()) };
        commands.items().try_for_each(|command| loader.set(&commands.name, &[b"rename-command", command], &[b""]))
    }

    /// Returns whether a replication mode is set.
    fn set_role(&mut self, loader: &mut Loader, sources: &Sources) -> Result<bool, LoadError> {
        let Some(mode) = self.variables.take("REPLICATION_MODE")? else { return Ok(false) };
        match &mode.value[..] {
            b"master" | b"primary" => return Ok(true),
            b"slave" | b"replica" => {}
            _ => return Err(mode.must_be("master, slave or replica")),
        }
        let port = self.variables.take("MASTER_PORT_NUMBER")?.map_or(Ok(6379), |variable| variable.port())?;
        let is_named = ["replicaof", "slaveof"].iter().any(|name| has_argument(sources, &[name]));
        if let Some(host) = self.variables.take("MASTER_HOST")? {
            loader.set(&host.name, &[b"replicaof"], &[&host.value, port.to_string().as_bytes()])?;
        } else if !is_named && loader.config().replicaof.is_none() {
            return Err(LoadError::Image(format!("{}={} needs REDIS_MASTER_HOST.", mode.name, mode.value.escape_ascii())));
        }
        Ok(true)
    }

    /// Returns whether the variables are those of a cluster's node.
    fn set_cluster(&mut self, loader: &mut Loader) -> Result<bool, LoadError> {
        let Some(nodes) = self.variables.take("NODES")? else { return Ok(false) };
        loader.set(&nodes.name, &[b"cluster-enabled"], &[b"yes"])?;
        for (name, directive) in OF_CLUSTER {
            self.pass_on(loader, name, &[directive.as_bytes()])?;
        }
        if let Some(creator) = self.variables.take_if("CLUSTER_CREATOR", true)? {
            self.notices.push(format!("{} has no effect: form the cluster once with redis-cli --cluster create.", creator.name));
        }
        Ok(true)
    }
}

/// Drops a variable's removal of a command that another line removes too, because a second removal is an error.
pub(super) fn drop_repeated_removals(lines: &mut Vec<Declaration>) {
    let is_same = |a: &Declaration, b: &Declaration| a.words.iter().zip(&b.words).all(|(a, b)| a.eq_ignore_ascii_case(b));
    let (of_variables, mut kept): (Vec<_>, Vec<_>) =
        lines.drain(..).partition(|line| matches!(line.location.origin, Origin::Variable(_)));
    for line in of_variables {
        if !kept.iter().any(|other| is_same(other, &line)) {
            kept.push(line);
        }
    }
    *lines = kept;
}

/// Whether the arguments name `path`, or a file with the same content.
fn is_named(path: &Path, sources: &Sources) -> bool {
    let lines = sources.overrides.unwrap_or_default().split(|byte| *byte == b'\n').filter_map(words::split);
    let included = lines.filter_map(|line| match &line[..] {
        [name, file] if name.eq_ignore_ascii_case(b"include") => Some(PathBuf::from(OsStr::from_bytes(file))),
        _ => None,
    });
    let Ok(content) = fs::read(path) else { return false };
    // A pipe can be read only once.
    let files = included.chain(sources.file.map(Path::to_owned)).filter(|file| file.is_file());
    files.filter_map(|file| fs::read(file).ok()).any(|other| other == content)
}

fn has_snapshot(config: &Config) -> bool {
    config.dir.resolve(config.dbfilename.path()).exists()
}

fn has_log(config: &Config) -> bool {
    [&config.appenddirname, &config.appendfilename].iter().any(|name| config.dir.resolve(name.path()).exists())
}
