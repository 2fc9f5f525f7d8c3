//! The beginning of a key's name, for reports. It needs no allocation, however long the key is.

const BYTES_MAX: usize = 126;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ShortName {
    bytes: [u8; BYTES_MAX],
    len: u8,
    is_cut: bool,
}

impl ShortName {
    pub fn of(name: &[u8]) -> ShortName {
        let len = name.len().min(BYTES_MAX);
        let mut bytes = [0; BYTES_MAX];
        bytes[..len].copy_from_slice(&name[..len]);
        ShortName { bytes, len: len as u8, is_cut: len < name.len() }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    /// Whether the name goes on behind [`ShortName::bytes`].
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }
}
