//! What the program does in the container image, where it takes the variables and paths of the images of bitnami and Valkey.
//!
//! The image sets `KVCORE_IMAGE=yes`, so this also applies to a server that a shell has started. Settings count in this order, the
//! last one winning: the image's defaults, the file, bitnami's files, the variables, the extra flags, the arguments. Each variable
//! becomes directives that the [`Loader`] checks like lines of a file.
//!
//! No variable is dropped in silence. Reading a variable removes it from [`Variables`], and the log names all that remain.
//!
//! - `variables` spellings and values; `node` and `sentinel` the settings that only one kind of process has

mod node;
mod sentinel;
#[cfg(test)]
mod tests;
mod variables;

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use kvconfig::load::{LoadError, Loaded, Loader, Sources};
use kvconfig::structures::os_reason;
use kvconfig::words;
use variables::{ALLOW_EMPTY_PASSWORD, Variable, Variables};

/// `yes`: the variables count. `no`: the log names them, because whoever has set one expects an effect.
const SWITCH: &str = "KVCORE_IMAGE";
/// The names of bitnami's folders.
const PRODUCTS: [&str; 2] = ["redis", "valkey"];
/// Stands for a variable's name in errors about a line that no variable has asked for.
const DEFAULT: &str = "The image";

/// The ends of the TLS variables' names, and their directives.
const TLS: [(&str, &str); 6] = [
    ("CERT_FILE", "tls-cert-file"),
    ("KEY_FILE", "tls-key-file"),
    ("KEY_FILE_PASS", "tls-key-file-pass"),
    ("CA_FILE", "tls-ca-cert-file"),
    ("CA_DIR", "tls-ca-cert-dir"),
    ("DH_PARAMS_FILE", "tls-dh-params-file"),
];

/// What the process knows of its surroundings.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    pub variables: Vec<(OsString, OsString)>,
    /// The folder that holds bitnami's paths: `/`, except in tests.
    pub root: PathBuf,
}

impl Environment {
    /// The image's settings, or `None` outside the image.
    pub(super) fn image(&self) -> Option<Image> {
        let (variables, root) = (Variables::of(&self.variables), self.root.clone());
        self.switch().is_some_and(|value| value != "no").then(|| Image { variables, root, notices: Vec::new() })
    }

    /// Warnings about the variables that are set although they have been switched off.
    pub(super) fn switched_off(&self) -> Vec<String> {
        if self.switch().is_none_or(|value| value != "no") {
            return Vec::new();
        }
        Variables::of(&self.variables).unread().map(|name| format!("{name} has no effect, because {SWITCH} is no.")).collect()
    }

    fn switch(&self) -> Option<&OsString> {
        self.variables.iter().find(|(name, value)| name == SWITCH && !value.is_empty()).map(|(_, value)| value)
    }
}

/// The image's part in one start.
pub(super) struct Image {
    variables: Variables,
    root: PathBuf,
    /// Warnings for the log.
    notices: Vec<String>,
}

impl Image {
    /// The arguments that stand in variables.
    pub(crate) fn extra_flags(&mut self) -> Result<Vec<OsString>, LoadError> {
        let mut flags = Vec::new();
        for name in ["ARGS", "EXTRA_FLAGS"] {
            let Some(variable) = self.variables.take(name)? else { continue };
            let unbalanced = || LoadError::Image(format!("{} has unbalanced quotes.", variable.name));
            flags.extend(words::split(&variable.value).ok_or_else(unbalanced)?.into_iter().map(OsString::from_vec));
        }
        Ok(flags)
    }

    /// Reads `sources`, with the variables between the file and the arguments. Also returns warnings for the log.
    pub(crate) fn load(mut self, sources: &Sources) -> Result<(Loaded, Vec<String>), LoadError> {
        let mut loader = Loader::of_files(sources)?;
        let has_role = self.variables.has("REPLICATION_MODE");
        let password = match sources.mode.has_data() {
            true => self.configure_node(&mut loader, sources)?,
            false => self.configure_sentinel(&mut loader)?,
        };
        let mut loaded = loader.finish(sources.overrides)?;
        node::drop_repeated_removals(&mut loaded.declared.renamed_commands);
        self.settle_password(&mut loaded, sources, password);
        // Only bitnami's image has replication modes, and it insists on a password.
        let allows_empty = self.variables.take(ALLOW_EMPTY_PASSWORD)?.map(|variable| variable.is_yes()).transpose()?;
        loaded.declared.needs_password = !allows_empty.unwrap_or(!has_role);
        let unread = self.variables.unread();
        self.notices.extend(unread.map(|name| format!("{name} has no effect: it is unknown, or does not apply to this setup.")));
        Ok((loaded, self.notices))
    }

    /// Lets a password from a variable or an argument prevail over the default user in files. A rewritten file has such a user,
    /// with the password of an earlier start.
    fn settle_password(&mut self, loaded: &mut Loaded, sources: &Sources, variable: Option<Variable>) {
        let password = &loaded.config.requirepass[..];
        let is_given = variable.is_some() || has_argument(sources, &["requirepass"]);
        if is_given && !password.is_empty() && !has_argument(sources, &["user", "default"]) {
            loaded.declared.default_password = Some(password.into());
        }
        if let Some(variable) = variable.filter(|variable| variable.value != password) {
            self.notices.push(format!("{} has no effect: the arguments set another requirepass.", variable.name));
        }
    }

    /// Gives `directive` the value of the variable `name`, if that is set, and returns the variable.
    fn pass_on(&mut self, loader: &mut Loader, name: &str, directive: &[&[u8]]) -> Result<Option<Variable>, LoadError> {
        let Some(variable) = self.variables.take(name)? else { return Ok(None) };
        loader.set(&variable.name, directive, &[&variable.value])?;
        Ok(Some(variable))
    }

    /// Like `pass_on`, for a directive that takes yes or no.
    fn pass_on_switch(&mut self, loader: &mut Loader, name: &str, directive: &[&[u8]]) -> Result<(), LoadError> {
        let Some(variable) = self.variables.take(name)? else { return Ok(()) };
        loader.set(&variable.name, directive, &[yes_or_no(variable.is_yes()?)])
    }

    /// Sets `requirepass` from the first of `names` that is set, and returns that variable.
    fn set_password(&mut self, loader: &mut Loader, names: &[&str]) -> Result<Option<Variable>, LoadError> {
        let Some(variable) = self.variables.take_first(names)? else { return Ok(None) };
        loader.set(&variable.name, &[b"requirepass"], &[&variable.value])?;
        Ok(Some(variable))
    }

    /// Sets `port`, and TLS if it is enabled. The variables' names begin with `kind`. Returns whether TLS is enabled.
    fn set_ports(&mut self, loader: &mut Loader, kind: &str) -> Result<bool, LoadError> {
        let plain = self.variables.take_first(&[&format!("{kind}PORT_NUMBER"), &format!("{kind}PORT")])?;
        if let Some(plain) = &plain {
            loader.set(&plain.name, &[b"port"], &[plain.port()?.to_string().as_bytes()])?;
        }
        let Some(enabled) = self.variables.take_if(&format!("{kind}TLS_ENABLED"), true)? else { return Ok(false) };
        let (config, usual) = (loader.config(), if kind.is_empty() { 6379 } else { 26379 });
        let (port, of_file) = (config.port, config.tls_port);
        let tls_port = match self.variables.take_first(&[&format!("{kind}TLS_PORT_NUMBER"), &format!("{kind}TLS_PORT")])? {
            Some(variable) if variable.port()? == 0 => return Err(variable.must_be("above 0")),
            Some(variable) => variable.port()?,
            None if of_file > 0 => of_file,
            None => usual,
        };
        loader.set(&enabled.name, &[b"tls-port"], &[tls_port.to_string().as_bytes()])?;
        if port == tls_port {
            loader.set(&enabled.name, &[b"port"], &[b"0"])?;
        } else if port > 0 {
            let name = &enabled.name;
            self.notices.push(format!("{name} leaves port {port} open without TLS. Set REDIS_{kind}PORT_NUMBER=0 to close it."));
        }
        for (name, directive) in TLS {
            self.pass_on(loader, &format!("{kind}TLS_{name}"), &[directive.as_bytes()])?;
        }
        if let Some(variable) = self.variables.take(&format!("{kind}TLS_AUTH_CLIENTS"))? {
            loader.set(&variable.name, &[b"tls-auth-clients"], &[variable.is_yes().map_or(&variable.value[..], yes_or_no)])?;
        }
        Ok(true)
    }

    /// The first of bitnami's files that exists. Each pattern has `{}` for the product's name.
    fn first_file(&self, patterns: &[&str]) -> Option<PathBuf> {
        let paths = patterns.iter().flat_map(|pattern| PRODUCTS.map(|product| pattern.replace("{}", product)));
        paths.map(|path| self.root.join("opt/bitnami").join(path)).find(|path| path.is_file())
    }
}

/// Makes `path` the data directory, and creates it if it is missing.
fn set_directory(loader: &mut Loader, origin: &str, path: &Path) -> Result<(), LoadError> {
    create_directory(origin, path)?;
    loader.set(origin, &[b"dir"], &[path.as_os_str().as_bytes()])
}

fn create_directory(origin: &str, path: &Path) -> Result<(), LoadError> {
    fs::create_dir_all(path)
        .map_err(|error| LoadError::Image(format!("{origin} needs the directory {}: {}.", path.display(), os_reason(&error))))
}

fn yes_or_no<'a>(is_yes: bool) -> &'a [u8] {
    if is_yes { b"yes" } else { b"no" }
}

/// Whether the arguments have a line that begins with these words.
fn has_argument(sources: &Sources, start: &[&str]) -> bool {
    let lines = sources.overrides.unwrap_or_default().split(|byte| *byte == b'\n').filter_map(words::split);
    let mut lines = lines.filter(|line| line.len() >= start.len());
    lines.any(|line| line.iter().zip(start).all(|(word, wanted)| word.eq_ignore_ascii_case(wanted.as_bytes())))
}
