//! Finds the passwords in a command line, which every user of the host can read with `ps`.

use kvconfig::Config;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

const MASK: u8 = b'*';
/// Lines that are not settings, and whose words may be secret.
const DECLARATIONS: [&str; 5] = ["--user", "--rename-command", "--loadmodule", "auth-pass", "sentinel-pass"];

/// The arguments, each of its own length, with stars in the place of what is secret. The first is the program's name.
pub(crate) fn masked(arguments: &[OsString]) -> Vec<Vec<u8>> {
    let mut masked: Vec<Vec<u8>> = arguments.iter().map(|argument| argument.as_bytes().to_vec()).collect();
    let words = masked.get_mut(1..).unwrap_or_default();
    if arguments.get(1).is_some_and(|first| super::is_switch(first)) {
        for word in words {
            mask_credentials(word);
        }
    } else {
        mask_directives(words);
    }
    masked
}

/// Masks what stands before the host in `[--flag=][scheme://]user:password@host`.
fn mask_credentials(word: &mut [u8]) {
    let Some(end) = memchr::memrchr(b'@', word) else { return };
    let value = memchr::memchr(b'=', &word[..end]).filter(|_| word.starts_with(b"--")).map_or(0, |at| at + 1);
    let address = &mut word[value..end];
    let scheme = address.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count();
    let start = if address[scheme..].starts_with(b"://") { scheme + "://".len() } else { 0 };
    address[start..].fill(MASK);
}

/// Masks the values of secret directives. An argument may hold a directive together with its values.
fn mask_directives(arguments: &mut [Vec<u8>]) {
    let mut is_secret = false;
    // A directive's first value may begin with dashes.
    let mut lacks_value = false;
    for argument in arguments {
        is_secret &= lacks_value || !argument.starts_with(b"--");
        lacks_value = false;
        if is_secret {
            argument.fill(MASK);
        } else if let Some(end) = end_of_secret_name(argument) {
            is_secret = true;
            lacks_value = argument[end..].trim_ascii().is_empty();
            argument.get_mut(end + 1..).unwrap_or_default().fill(MASK);
        }
    }
}

/// Where the first word ends that names a secret directive.
fn end_of_secret_name(argument: &[u8]) -> Option<usize> {
    let mut start = 0;
    for word in argument.split(u8::is_ascii_whitespace) {
        let is_declaration = DECLARATIONS.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(word));
        if is_declaration || word.strip_prefix(b"--").is_some_and(Config::is_sensitive) {
            return Some(start + word.len());
        }
        start += word.len() + 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each `X` is to become a star, and `|` divides the arguments.
    #[test]
    fn only_secrets_are_masked() {
        for line in [
            "a@b.conf|--RequirePass|XX|--port|1|--primaryauth|X X|--tls-key-file-pass|X",
            "--requirepass XXX|--port|1|--user|XXX|XX|XXXX|--dir|a@b",
            "s.conf|--sentinel|--requirepass|X|--sentinel|auth-pass|X|XX|--sentinel sentinel-pass XX",
            "--archive|s3://bucket/a|--from|redis://XXXX@h:1|--keep|7d",
            "--restore=file:///a|--into=rediss://XX@h",
            "--compare|XXX@h:1|unix://XX@/a.sock",
        ] {
            let line = format!("kvcore|{line}");
            let arguments: Vec<OsString> = line.split('|').map(OsString::from).collect();
            assert_eq!(masked(&arguments).join(&b'|'), line.replace("X X", "XXX").replace('X', "*").as_bytes(), "{line}");
        }
        let hard = [["kvcore", "--masterauth", "--x"], ["kvcore", "--compare", ":a=b://@c@h"]];
        assert_eq!(hard.map(|words| masked(&words.map(OsString::from)).remove(2)), [&b"***"[..], b"*********@h"]);
    }
}
