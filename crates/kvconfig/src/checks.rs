//! Checks of single values beyond their syntax: names of files, the host name, the process title.

/// Redis's limit on a host name, including the terminating NUL.
const HOST_NAME_BYTES_MAX: usize = 256;

fn is_path(value: &[u8]) -> bool {
    value.contains(&b'/') || value.contains(&b'\\')
}

pub(crate) fn db_filename(value: &[u8]) -> Result<(), &'static str> {
    if is_path(value) { Err("dbfilename can't be a path, just a filename") } else { Ok(()) }
}

pub(crate) fn append_filename(value: &[u8]) -> Result<(), &'static str> {
    match value {
        b"" => Err("appendfilename can't be empty"),
        _ if is_path(value) => Err("appendfilename can't be a path, just a filename"),
        _ => Ok(()),
    }
}

pub(crate) fn append_dirname(value: &[u8]) -> Result<(), &'static str> {
    match value {
        b"" => Err("appenddirname can't be empty"),
        _ if is_path(value) => Err("appenddirname can't be a path, just a dirname"),
        _ => Ok(()),
    }
}

pub(crate) fn backup_dirname(value: &[u8]) -> Result<(), &'static str> {
    match value {
        b"" => Err("backupdirname can't be empty"),
        _ if is_path(value) => Err("backupdirname can't be a path, just a dirname"),
        _ => Ok(()),
    }
}

pub(crate) fn host_name(value: &[u8]) -> Result<(), &'static str> {
    if value.len() >= HOST_NAME_BYTES_MAX {
        return Err("Hostnames must be less than 256 characters");
    }
    if value.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-' || *byte == b'.') {
        Ok(())
    } else {
        Err("Hostnames may only contain alphanumeric characters, hyphens or dots")
    }
}

fn is_empty_or<T: std::str::FromStr>(value: &[u8]) -> bool {
    value.is_empty() || std::str::from_utf8(value).is_ok_and(|text| text.parse::<T>().is_ok())
}

pub(crate) fn ipv4(value: &[u8]) -> Result<(), &'static str> {
    if is_empty_or::<std::net::Ipv4Addr>(value) { Ok(()) } else { Err("Invalid IPv4 address") }
}

pub(crate) fn ipv6(value: &[u8]) -> Result<(), &'static str> {
    if is_empty_or::<std::net::Ipv6Addr>(value) { Ok(()) } else { Err("Invalid IPv6 address") }
}

/// Checks a human-readable node name. Redis 7.2 does not limit its length, and accepts characters that corrupt its nodes.conf;
/// Redis nodes receive this name too.
pub(crate) fn human_name(value: &[u8]) -> Result<(), &'static str> {
    if value.len() >= HOST_NAME_BYTES_MAX {
        return Err("Human node names must be less than 256 characters");
    }
    match value.iter().any(|byte| *byte <= b' ' || b"!#$%&()*+:;<>?@[]^{|}~,=\"'\\\x7f".contains(byte)) {
        true => Err("Announced human node name contained invalid character"),
        false => Ok(()),
    }
}

/// Checks the name of a `replication-group`, which stands in INFO, in log lines and in a header of HTTP.
pub fn group_name(value: &[u8]) -> Result<(), &'static str> {
    let is_plain = value.iter().all(|byte| byte.is_ascii_alphanumeric() || b".-_:/".contains(byte));
    match is_plain && value.len() < HOST_NAME_BYTES_MAX {
        true => Ok(()),
        false => Err("A group's name has up to 255 letters, digits and characters of .-_:/"),
    }
}

/// `{name}` stands for a variable, `{{` for a brace; the result must not be empty.
pub(crate) fn title_template(value: &[u8]) -> Result<(), &'static str> {
    const VARIABLES: [&[u8]; 7] = [b"title", b"listen-addr", b"server-mode", b"port", b"tls-port", b"config-file", b"unixsocket"];
    const REFUSAL: &str = "template format is invalid or contains unknown variables";
    if value.trim_ascii().is_empty() {
        return Err(REFUSAL);
    }
    let mut rest = value;
    while let Some(brace) = rest.iter().position(|byte| *byte == b'{') {
        rest = &rest[brace + 1..];
        if let Some(after) = rest.strip_prefix(b"{") {
            rest = after;
            continue;
        }
        let end = rest.iter().position(|byte| *byte == b'}').ok_or(REFUSAL)?;
        if !VARIABLES.contains(&&rest[..end]) {
            return Err(REFUSAL);
        }
        rest = &rest[end + 1..];
    }
    Ok(())
}
