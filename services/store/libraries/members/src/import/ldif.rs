//! Reads LDIF (RFC 2849) in pieces, and keeps only the attributes that an import uses.

use base64::prelude::{BASE64_STANDARD, Engine};

/// A longer line, such as a photo, is allowed only for an attribute that is not kept.
const LINE_BYTES_MAX: usize = 4_096;
/// The approximate memory of a value, beside its text.
const VALUE_OVERHEAD_BYTES: usize = 64;
const KEPT: &str = "dn objectclass uid cn displayname mail userpassword gidnumber member \
    uniquemember memberuid pwdaccountlockedtime nsaccountlock shadowexpire changetype result";

/// Values, each with the name of its attribute in lower case.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Entry(Vec<(&'static str, String)>);

/// The entries that have been read so far.
#[derive(Default)]
pub struct Ldif {
    entries: Vec<Entry>,
    entry: Entry,
    /// The current line with its continuations.
    line: Vec<u8>,
    line_feeds: usize,
    is_after_line_feed: bool,
    free_bytes: usize,
}

impl Entry {
    pub(super) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let values = self.0.iter().filter(move |one| one.0 == name);
        values.map(|one| one.1.as_str())
    }

    pub(super) fn first(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// Whether the attribute has one of these values, ignoring case.
    pub(super) fn has(&self, name: &'static str, values: &[&str]) -> bool {
        self.all(name)
            .any(|one| values.iter().any(|value| one.eq_ignore_ascii_case(value)))
    }
}

impl Ldif {
    /// A reader that refuses a file whose entries need more memory than this.
    pub fn new(memory_bytes_max: usize) -> Self {
        Self {
            free_bytes: memory_bytes_max,
            ..Self::default()
        }
    }

    /// Reads the next piece. An error has the line's number, but not its text, which may be secret.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), String> {
        for &byte in bytes {
            if std::mem::take(&mut self.is_after_line_feed) {
                if byte == b' ' && !self.line.is_empty() {
                    continue;
                }
                self.end_line()
                    .map_err(|why| format!("line {}: {why}", self.line_feeds))?;
            }
            match byte {
                b'\n' => (self.line_feeds, self.is_after_line_feed) = (self.line_feeds + 1, true),
                b'\r' => {}
                _ if self.line.len() > LINE_BYTES_MAX => {}
                _ => self.line.push(byte),
            }
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Vec<Entry>, String> {
        self.push(b"\n\n")?;
        self.end_entry();
        Ok(self.entries)
    }

    fn end_entry(&mut self) {
        let mut entry = std::mem::take(&mut self.entry);
        entry.0.shrink_to_fit();
        self.entries.extend((!entry.0.is_empty()).then_some(entry));
    }

    fn end_line(&mut self) -> Result<(), &'static str> {
        let bytes = std::mem::take(&mut self.line);
        let line = String::from_utf8_lossy(&bytes);
        let line = line.trim_start_matches('\u{feff}').trim_end();
        if line.is_empty() {
            self.end_entry();
        }
        if line.is_empty() || line.starts_with('#') {
            return Ok(());
        }
        let (name, value) = line.split_once(':').ok_or("expected `attribute: value`")?;
        let Some(name) = KEPT.split(' ').find(|one| one.eq_ignore_ascii_case(name)) else {
            return Ok(());
        };
        if bytes.len() > LINE_BYTES_MAX {
            return Err("the value is too long");
        }
        self.add(name, decode(value)?)
    }

    fn add(&mut self, name: &'static str, value: String) -> Result<(), &'static str> {
        match (name, self.entry.0.is_empty()) {
            ("result", true) if value.starts_with('0') => Ok(()),
            ("result", true) => Err("the search has failed, so the export is incomplete"),
            ("changetype", _) if value != "add" => Err("expected entries, not changes"),
            ("dn", false) => Err("expected an empty line before `dn`"),
            ("dn", true) | (_, false) => {
                let free = self
                    .free_bytes
                    .checked_sub(value.len() + VALUE_OVERHEAD_BYTES);
                self.free_bytes =
                    free.ok_or("too many entries; see docs/operations/user-import.md")?;
                self.entry.0.push((name, value));
                Ok(())
            }
            (_, true) => Err("an entry must begin with `dn`"),
        }
    }
}

/// `text` follows the first colon of a line.
fn decode(text: &str) -> Result<String, &'static str> {
    match text.split_at_checked(1) {
        Some(("<", _)) => Err("a value from a URL is not supported"),
        Some((":", encoded)) => match BASE64_STANDARD.decode(encoded.trim()) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).trim().into()),
            Err(_) => Err("invalid base64"),
        },
        _ => Ok(text.trim().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], piece: usize) -> Result<Vec<Entry>, String> {
        let mut ldif = Ldif::new(10_000);
        bytes.chunks(piece).try_for_each(|one| ldif.push(one))?;
        ldif.finish()
    }

    #[test]
    fn errors_name_their_line() {
        for (text, expected) in [
            ("dn: a\nsecret", "line 2: expected `attribute"),
            ("dn: a\ncn:: *\n", "line 2: invalid base64"),
            ("dn: a\ncn:< file:///a\n", "line 2: a value from a URL"),
            ("dn: a\nchangetype: delete\n", "line 2: expected entries"),
            ("dn: a\ndn: b\n", "line 2: expected an empty line"),
            ("dn: a\n\nresult: 4 Size limit", "line 3: the search"),
            ("uid: a", "line 1: an entry must"),
            (&format!("dn: {}", "a".repeat(5_000)), "line 1: the value"),
            (&"dn: a\n\n".repeat(200), "too many entries"),
        ] {
            let error = read(text.as_bytes(), 7).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn folding_changes_no_value(name in r"\pL{1,60}", width in 1..80_usize, piece in 1..80_usize) {
            let line = format!("DN: {name}");
            let folded = Vec::from_iter(line.as_bytes().chunks(width)).join(&b"\r\n "[..]);
            assert_eq!(read(&folded, piece), Ok(vec![Entry(vec![("dn", name)])]));
        }

        #[test]
        fn pieces_change_no_result(text in r"(dn:|cn:|[:< #\r\n]|\PC){0,40}") {
            assert_eq!(read(text.as_bytes(), 1), read(text.as_bytes(), 1_000));
        }
    }
}
