//! Reading certificates and keys. An error names the directive, the file and the cause.

use crate::observe::log;
use kvconfig::structures::os_reason;
use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::x509::{X509, X509Crl};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The label of a certificate that is followed by the purposes for which it is trusted or rejected.
const WITH_TRUST_SETTINGS: &str = "TRUSTED CERTIFICATE-----";
const REVOCATIONS_BEGIN: &str = "-----BEGIN X509 CRL-----";

/// What a file and a directory of authorities hold.
#[derive(Default)]
pub(crate) struct Trusted {
    pub in_file: Vec<X509>,
    /// The file, if it has settings that OpenSSL reads only from a path.
    pub file_with_trust_settings: Option<String>,
    /// OpenSSL looks there whenever it lacks an issuer. `in_directory` is what was there at first.
    pub directory: Option<String>,
    pub in_directory: Vec<X509>,
    pub revocations: Vec<X509Crl>,
}

/// The paths that were read, each with what tells a later version of it from this one.
#[derive(Default)]
pub(crate) struct Files(Vec<(PathBuf, Option<(SystemTime, u64)>)>);

fn version(path: &Path) -> Option<(SystemTime, u64)> {
    fs::metadata(path).ok().and_then(|file| Some((file.modified().ok()?, file.len())))
}

pub(crate) fn fault(directive: &str, path: &Path, why: impl std::fmt::Display) -> String {
    format!("{directive} {}: {why}", path.display())
}

/// OpenSSL's words for the first cause of a failure.
pub(crate) fn reason(error: &ErrorStack) -> String {
    error.errors().iter().find_map(|error| error.reason()).unwrap_or("unknown error").to_owned()
}

impl Files {
    pub(crate) fn have_changed(&self) -> bool {
        self.0.iter().any(|(path, read)| version(path) != *read)
    }

    fn read(&mut self, directive: &str, path: &Path) -> Result<String, String> {
        if path.as_os_str().is_empty() {
            return Err(format!("{directive} is not set"));
        }
        self.0.push((path.to_owned(), version(path)));
        // A device or a pipe might never end.
        if fs::metadata(path).is_ok_and(|file| !file.is_file()) {
            return Err(fault(directive, path, "it is not a regular file"));
        }
        let file = fs::read(path).map_err(|error| fault(directive, path, os_reason(&error)))?;
        // Joined files may have a byte order mark each.
        Ok(String::from_utf8_lossy(&kvconfig::plain_text(&file)).replace('\u{feff}', ""))
    }

    /// At least one.
    pub(crate) fn certificates(&mut self, directive: &str, path: &Path) -> Result<Vec<X509>, String> {
        certificates(&self.read(directive, path)?).map_err(|why| fault(directive, path, why))
    }

    /// Adds a file of authorities to `trusted`.
    pub(crate) fn authorities(&mut self, directive: &str, path: &Path, trusted: &mut Trusted) -> Result<(), String> {
        let text = self.read(directive, path)?;
        trusted.in_file = certificates(&text).map_err(|why| fault(directive, path, why))?;
        trusted.revocations.extend(revocations(&text).map_err(|why| fault(directive, path, why))?);
        if text.contains(WITH_TRUST_SETTINGS) {
            trusted.file_with_trust_settings = Some(as_text(directive, path)?);
        }
        Ok(())
    }

    /// Adds a directory of authorities. Only files count that `openssl rehash` has named: `HASH.N`, and `HASH.rN` for revocations.
    pub(crate) fn authorities_in(&mut self, directive: &str, path: &Path, trusted: &mut Trusted) -> Result<(), String> {
        self.0.push((path.to_owned(), version(path)));
        trusted.directory = Some(as_text(directive, path)?);
        for entry in fs::read_dir(path).map_err(|error| fault(directive, path, os_reason(&error)))?.flatten() {
            let (name, file) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
            let is_hash = |(hash, _): &(&str, &str)| hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok();
            let Some((_, number)) = name.split_once('.').filter(is_hash) else { continue };
            if number.parse::<u32>().is_ok() {
                trusted.in_directory.extend(self.certificates(directive, &file).unwrap_or_default());
            } else if number.strip_prefix('r').is_some_and(|number| number.parse::<u32>().is_ok()) {
                trusted
                    .revocations
                    .extend(revocations(&self.read(directive, &file)?).map_err(|why| fault(directive, &file, why))?);
            }
        }
        if trusted.in_directory.is_empty() {
            log::warning(&fault(directive, path, "it has no certificates that `openssl rehash` has named"));
        }
        Ok(())
    }

    /// A key in any of OpenSSL's PEM forms, which may be encrypted with `password`.
    pub(crate) fn key(&mut self, directive: &str, path: &Path, password: &[u8]) -> Result<PKey<Private>, String> {
        let mut is_encrypted = false;
        // Without a callback, OpenSSL would ask at the terminal.
        let key = PKey::private_key_from_pem_callback(self.read(directive, path)?.as_bytes(), |to| {
            is_encrypted = true;
            let len = password.len().min(to.len());
            to[..len].copy_from_slice(&password[..len]);
            Ok(len)
        });
        let why = match is_encrypted {
            true if password.is_empty() => format!("the key is encrypted, and {directive}-pass is not set"),
            true => format!("{directive}-pass is wrong, or the key's cipher is obsolete"),
            false => "it has no private key in PEM form".to_owned(),
        };
        key.map_err(|_| fault(directive, path, why))
    }
}

fn certificates(text: &str) -> Result<Vec<X509>, String> {
    match X509::stack_from_pem(text.replace(WITH_TRUST_SETTINGS, "CERTIFICATE-----").as_bytes()) {
        Ok(found) if found.is_empty() => Err("it has no certificate in PEM form".to_owned()),
        Ok(found) => Ok(found),
        Err(error) => Err(format!("a certificate is damaged ({})", reason(&error))),
    }
}

fn revocations(text: &str) -> Result<Vec<X509Crl>, String> {
    let lists = text.match_indices(REVOCATIONS_BEGIN).map(|(at, _)| X509Crl::from_pem(&text.as_bytes()[at..]));
    lists.collect::<Result<_, _>>().map_err(|error| format!("a revocation list is damaged ({})", reason(&error)))
}

fn as_text(directive: &str, path: &Path) -> Result<String, String> {
    let text = path.to_str().filter(|text| !text.contains('\0'));
    text.map(str::to_owned).ok_or_else(|| fault(directive, path, "the path is not UTF-8"))
}
