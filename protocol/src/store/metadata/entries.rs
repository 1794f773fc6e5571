//! The entries of a listing in one byte string, so that a thousand entries do not cost a thousand
//! allocations on each side.

use crate::wire::{self, DecodeError};
use serde::{Deserialize, Serialize};

/// The position at which a listing continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum After {
    /// After this key.
    Key(String),
    /// After every key with this prefix.
    Prefix(String),
}

/// One entry of a listing. `T` is the type of its text: owned, or borrowed from [`Entries`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry<T = String> {
    /// An object.
    Object {
        /// Its key.
        key: T,
        /// The size in bytes.
        size: u64,
        /// The ETag, without quotes.
        etag: T,
        /// Milliseconds since 1970.
        modified_ms: u64,
        /// Algorithm of its checksum and whether it is composite.
        checksum: Option<(T, bool)>,
    },
    /// A common prefix, delimiter included.
    Prefix(T),
}

impl<T: AsRef<str>> Entry<T> {
    /// The position after this entry.
    pub fn after(&self) -> After {
        match self {
            Self::Object { key, .. } => After::Key(key.as_ref().to_owned()),
            Self::Prefix(prefix) => After::Prefix(prefix.as_ref().to_owned()),
        }
    }

    /// A copy that owns its text.
    pub fn to_owned(&self) -> Entry {
        let text = |text: &T| text.as_ref().to_owned();
        match self {
            Self::Prefix(prefix) => Entry::Prefix(text(prefix)),
            Self::Object {
                key,
                size,
                etag,
                modified_ms,
                checksum,
            } => Entry::Object {
                key: text(key),
                size: *size,
                etag: text(etag),
                modified_ms: *modified_ms,
                checksum: checksum
                    .as_ref()
                    .map(|(name, composite)| (text(name), *composite)),
            },
        }
    }
}

/// Entries in order, encoded one after the other in postcard.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Entries {
    count: u32,
    #[serde(with = "crate::bytes")]
    bytes: Vec<u8>,
}

impl Entries {
    /// An empty list with a buffer of this many bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self {
            count: 0,
            bytes: Vec::with_capacity(bytes),
        }
    }

    /// Adds an entry, unless the list would then exceed `bytes_max` bytes. Returns whether it was
    /// added.
    pub fn push<T: Serialize>(&mut self, entry: &Entry<T>, bytes_max: usize) -> bool {
        let before = self.bytes.len();
        let fits = wire::append(entry, &mut self.bytes).is_ok() && self.bytes.len() <= bytes_max;
        match fits {
            true => self.count += 1,
            false => self.bytes.truncate(before),
        }
        fits
    }

    /// The number of entries, as the sender has declared it.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// The entries, borrowed. The bytes may come from a peer: the iteration ends with an error at
    /// the first invalid entry, and also if the number of entries differs from [`Entries::count`].
    pub fn iter(&self) -> impl Iterator<Item = Result<Entry<&str>, DecodeError>> {
        let (mut rest, mut left) = (self.bytes.as_slice(), self.count);
        std::iter::from_fn(move || {
            if rest.is_empty() && left == 0 {
                return None;
            }
            let next = left
                .checked_sub(1)
                .zip(postcard::take_from_bytes(rest).ok());
            Some(match next {
                Some((count, (entry, tail))) => {
                    (rest, left) = (tail, count);
                    Ok(entry)
                }
                None => {
                    (rest, left) = (&[], 0);
                    Err(DecodeError::Malformed)
                }
            })
        })
    }

    /// Owned copies of all entries.
    ///
    /// # Errors
    /// As [`Entries::iter`].
    pub fn to_vec(&self) -> Result<Vec<Entry>, DecodeError> {
        self.iter()
            .map(|entry| entry.map(|entry| Entry::to_owned(&entry)))
            .collect()
    }
}

impl<T: Serialize> FromIterator<Entry<T>> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry<T>>>(list: I) -> Self {
        let mut entries = Self::default();
        for entry in list {
            entries.push(&entry, usize::MAX);
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn two() -> Vec<Entry> {
        vec![
            Entry::Object {
                key: "a/ü".into(),
                size: 1 << 40,
                etag: "e".into(),
                modified_ms: 7,
                checksum: Some(("CRC32".into(), true)),
            },
            Entry::Prefix("b/".into()),
        ]
    }

    #[test]
    fn entries_come_back_as_they_were_added() {
        let entries: Entries = two().into_iter().collect();
        assert_eq!((entries.count(), entries.to_vec().unwrap()), (2, two()));
        assert_eq!(Entries::default().to_vec().unwrap(), []);
        assert_eq!(
            entries.iter().last().unwrap().unwrap().after(),
            After::Prefix("b/".into())
        );
    }

    #[test]
    fn entry_that_does_not_fit_leaves_the_list_unchanged() {
        let mut entries = Entries::with_capacity(0);
        let [first, second] = <[Entry; 2]>::try_from(two()).unwrap();
        assert!(entries.push(&first, 64));
        let before = entries.clone();
        assert!(!entries.push(&second, before.bytes.len()));
        assert_eq!(entries, before);
    }

    #[test]
    fn wrong_counts_and_invalid_bytes_are_errors() {
        let good: Entries = two().into_iter().collect();
        for count in [0, 1, 3, u32::MAX] {
            let entries = Entries {
                count,
                ..good.clone()
            };
            assert_eq!(entries.to_vec(), Err(DecodeError::Malformed), "{count}");
        }
        for length in 1..good.bytes.len() {
            let mut entries = good.clone();
            entries.bytes.truncate(length);
            assert_eq!(entries.to_vec(), Err(DecodeError::Malformed), "{length}");
        }
    }
}
