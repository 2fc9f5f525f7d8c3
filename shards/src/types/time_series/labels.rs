//! The labels of a series, in one block: each name and each value follows its length of 4 bytes.

#[derive(Clone, Default)]
pub struct Labels(pub(super) Box<[u8]>);

impl Labels {
    /// Takes what [`Labels::as_bytes`] has given. Other bytes end the labels early.
    pub fn from_bytes(bytes: &[u8]) -> Labels {
        Labels(bytes.into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Names and values. A name may be repeated.
    pub fn iter(&self) -> impl Iterator<Item = [&[u8]; 2]> + Clone {
        let mut rest = &*self.0;
        let mut text = move || {
            let len = u32::from_le_bytes(*rest.split_off(..4)?.first_chunk()?);
            rest.split_off(..len as usize)
        };
        std::iter::from_fn(move || Some([text()?, text()?]))
    }
}

/// From names and values in turns.
impl<T: AsRef<[u8]>> FromIterator<T> for Labels {
    fn from_iter<I: IntoIterator<Item = T>>(texts: I) -> Labels {
        let mut bytes = Vec::new();
        for text in texts {
            bytes.extend((text.as_ref().len() as u32).to_le_bytes());
            bytes.extend(text.as_ref());
        }
        Labels(bytes.into())
    }
}
