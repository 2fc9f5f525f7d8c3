//! Reading certificates and keys. An error names the directive, the file and the cause.

use crate::config::structures::os_reason;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const ENCRYPTED_BEGIN: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
const ENCRYPTED_END: &str = "-----END ENCRYPTED PRIVATE KEY-----";

/// The paths that were read, each with what tells a later version of it from this one.
#[derive(Default)]
pub struct Files(Vec<(PathBuf, Option<(SystemTime, u64)>)>);

fn version(path: &Path) -> Option<(SystemTime, u64)> {
    fs::metadata(path).ok().and_then(|file| Some((file.modified().ok()?, file.len())))
}

pub fn fault(directive: &str, path: &Path, why: impl std::fmt::Display) -> String {
    format!("{directive} {}: {why}", path.display())
}

impl Files {
    pub fn have_changed(&self) -> bool {
        self.0.iter().any(|(path, read)| version(path) != *read)
    }

    fn read(&mut self, directive: &str, path: &Path) -> Result<Vec<u8>, String> {
        if path.as_os_str().is_empty() {
            return Err(format!("{directive} is not set"));
        }
        self.0.push((path.to_owned(), version(path)));
        // A device or a pipe might never end.
        if fs::metadata(path).is_ok_and(|file| !file.is_file()) {
            return Err(fault(directive, path, "it is not a regular file"));
        }
        fs::read(path).map(|file| crate::config::plain_text(&file)).map_err(|error| fault(directive, path, os_reason(&error)))
    }

    /// At least one.
    pub fn certificates(&mut self, directive: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
        match CertificateDer::pem_slice_iter(&self.read(directive, path)?).collect::<Result<Vec<_>, _>>() {
            Ok(found) if found.is_empty() => Err(fault(directive, path, "it has no certificate in PEM form")),
            Ok(found) => Ok(found),
            Err(_) => Err(fault(directive, path, "its PEM text is damaged")),
        }
    }

    /// The certificates in a directory. As for OpenSSL, only files with a hash as their name count.
    pub fn certificates_in(&mut self, directive: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
        let is_hash = |(hash, number): (&str, &str)| {
            hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && number.parse::<u8>().is_ok()
        };
        self.0.push((path.to_owned(), version(path)));
        let entries = fs::read_dir(path).map_err(|error| fault(directive, path, os_reason(&error)))?.flatten();
        let hashed = entries.filter(|entry| entry.file_name().to_string_lossy().split_once('.').is_some_and(is_hash));
        let found: Vec<_> = hashed.flat_map(|entry| self.certificates(directive, &entry.path())).flatten().collect();
        if found.is_empty() {
            Err(fault(directive, path, "it has no certificates that `openssl rehash` has named"))
        } else {
            Ok(found)
        }
    }

    /// A key in the form PKCS#1, SEC1 or PKCS#8. The last may be encrypted with `password`.
    pub fn key(&mut self, directive: &str, path: &Path, password: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
        let file = self.read(directive, path)?;
        let text = String::from_utf8_lossy(&file);
        let key = match text.split_once(ENCRYPTED_BEGIN).and_then(|(_, rest)| rest.split_once(ENCRYPTED_END)) {
            Some(_) if password.is_empty() => Err(format!("the key is encrypted, and {directive}-pass is not set")),
            Some((encoded, _)) => decrypted(encoded, password)
                .ok_or_else(|| format!("{directive}-pass is wrong, or the key is not encrypted with AES")),
            None if text.contains("Proc-Type: 4,ENCRYPTED") => {
                Err("the key has OpenSSL's old form of encryption; convert it with `openssl pkcs8 -topk8`".to_owned())
            }
            None => PrivateKeyDer::from_pem_slice(&file).map_err(|_| "it has no private key in PEM form".to_owned()),
        };
        key.map_err(|why| fault(directive, path, why))
    }
}

fn decrypted(encoded: &str, password: &[u8]) -> Option<PrivateKeyDer<'static>> {
    use base64::Engine;
    let der = base64::engine::general_purpose::STANDARD.decode(encoded.split_whitespace().collect::<String>()).ok()?;
    let document = pkcs8::EncryptedPrivateKeyInfoRef::try_from(&der[..]).ok()?.decrypt(password).ok()?;
    Some(PrivatePkcs8KeyDer::from(document.as_bytes().to_vec()).into())
}
