//! S3's XML: one struct per response with `to_xml`, and strict parsers for the documents in
//! requests.
//!
//! Responses are written directly into one string, because a listing has thousands of elements, all
//! with known names. Requests are parsed with quick-xml, within limits, and may not contain DTDs or
//! custom entities.

mod attributes;
mod bucket;
mod listing;
mod lock;
mod multipart;
mod object;
pub(crate) mod pull_parser;
mod requests;
pub(crate) mod tagging;
mod tree;
mod versions;

pub use attributes::{GetObjectAttributesResponse, ObjectParts, ObjectPartsPage};
pub use bucket::{BucketEntry, ListBucketsResult, LocationConstraint, VersioningConfiguration};
pub use listing::{EncodingType, ListObjectsResult, ListObjectsV2Result, ListedObject};
pub use lock::{
    LOCK_BYTES_MAX, LegalHold, LockMode, LockSpan, ObjectLockConfiguration, RETENTION_DAYS_MAX,
    RETENTION_YEARS_MAX, Retention,
};
pub use multipart::{
    CompleteMultipartUploadResult, InitiateMultipartUploadResult, ListMultipartUploadsResult,
    ListPartsResult, ListedPart, ListedUpload,
};
pub use object::{CopyObjectResult, CopyPartResult, DeleteError, DeleteResult, Deleted};
pub use requests::{
    COMPLETE_BYTES_MAX, CREATE_BUCKET_BYTES_MAX, CompleteMultipartUpload, CompletedPart,
    CreateBucketConfiguration, DELETE_BYTES_MAX, DELETE_OBJECTS_MAX, DeleteObject, DeleteRequest,
    PARTS_MAX,
};
pub use tagging::{TAGGING_BYTES_MAX, Tagging};
pub use tree::Element;
pub use versions::{ListVersionsResult, ListedVersion, ListedVersionObject};

use crate::checksum::Checksum;
use crate::dates::write_iso8601;
use std::fmt::Write;

/// The namespace of all documents except `Error`.
pub const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// The storage class of objects that do not specify one.
pub(crate) const DEFAULT_CLASS: &str = "STANDARD";

/// The owner of a bucket, an object or an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner<'a> {
    /// An opaque ID.
    pub id: &'a str,
    /// A human-readable name.
    pub display_name: &'a str,
}

/// Writes a document. Element names are constants and need no escaping; text is escaped.
#[derive(Debug)]
pub struct Document {
    out: String,
    open: Vec<&'static str>,
}

impl Document {
    /// Starts a document in S3's namespace.
    pub fn new(root: &'static str) -> Document {
        Document::with_capacity(root, 512)
    }

    /// Like `new`, with a capacity of `bytes`.
    pub fn with_capacity(root: &'static str, bytes: usize) -> Document {
        Document::in_namespace(root, NAMESPACE, bytes)
    }

    /// Starts a document in the namespace of another API, with a capacity of `bytes`.
    pub fn in_namespace(root: &'static str, namespace: &'static str, bytes: usize) -> Document {
        let mut document = Document::begin(bytes);
        for part in ["<", root, " xmlns=\"", namespace, "\">"] {
            document.out.push_str(part);
        }
        document.open.push(root);
        document
    }

    /// Starts a document without a namespace; only `Error` has none.
    pub fn without_namespace(root: &'static str) -> Document {
        let mut document = Document::begin(512);
        document.open(root);
        document
    }

    fn begin(bytes: usize) -> Document {
        let mut out = String::with_capacity(bytes);
        out.push_str("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
        Document {
            out,
            open: Vec::with_capacity(4),
        }
    }

    /// Opens an element.
    pub fn open(&mut self, name: &'static str) {
        for part in ["<", name, ">"] {
            self.out.push_str(part);
        }
        self.open.push(name);
    }

    /// Opens an element with constant attributes.
    pub fn open_with(&mut self, name: &'static str, attributes: &'static str) {
        for part in ["<", name, " ", attributes, ">"] {
            self.out.push_str(part);
        }
        self.open.push(name);
    }

    /// Closes the innermost element.
    pub fn close(&mut self) {
        if let Some(name) = self.open.pop() {
            for part in ["</", name, ">"] {
                self.out.push_str(part);
            }
        }
    }

    /// Adds text to the innermost element.
    pub fn content(&mut self, text: &str) {
        escape_into(&mut self.out, text);
    }

    /// Writes an element with text.
    pub fn text(&mut self, name: &'static str, text: &str) {
        self.element_with(name, |out| escape_into(out, text));
    }

    /// Writes an element with text, if there is any.
    pub fn optional(&mut self, name: &'static str, text: Option<&str>) {
        if let Some(text) = text {
            self.text(name, text);
        }
    }

    /// Writes an element with a number.
    pub fn number(&mut self, name: &'static str, number: u64) {
        // Writing to a string cannot fail.
        self.element_with(name, |out| _ = write!(out, "{number}"));
    }

    /// Writes an element with `true` or `false`.
    pub fn boolean(&mut self, name: &'static str, value: bool) {
        self.text(name, if value { "true" } else { "false" });
    }

    /// Writes an element with a date; `unix_ms` is in milliseconds since 1970.
    pub fn date(&mut self, name: &'static str, unix_ms: u64) {
        self.element_with(name, |out| write_iso8601(out, unix_ms));
    }

    /// Writes an `ETag` element; `etag` is without quotes, the element has them.
    pub fn etag(&mut self, etag: &str) {
        self.element_with("ETag", |out| {
            out.push_str("&quot;");
            escape_into(out, etag);
            out.push_str("&quot;");
        });
    }

    /// Writes the element of a checksum.
    pub fn checksum(&mut self, checksum: &Checksum) {
        self.text(checksum.algorithm().element(), &checksum.to_base64());
    }

    /// Writes an owner in an element with this name.
    pub fn owner(&mut self, name: &'static str, owner: &Owner<'_>) {
        self.open(name);
        self.text("ID", owner.id);
        self.text("DisplayName", owner.display_name);
        self.close();
    }

    /// Writes an element with the output of `content`, which must be valid XML text.
    fn element_with(&mut self, name: &'static str, content: impl FnOnce(&mut String)) {
        for part in ["<", name, ">"] {
            self.out.push_str(part);
        }
        content(&mut self.out);
        for part in ["</", name, ">"] {
            self.out.push_str(part);
        }
    }

    /// Closes all elements and returns the document.
    pub fn finish(mut self) -> String {
        while !self.open.is_empty() {
            self.close();
        }
        self.out
    }
}

/// Appends text, escaped for XML.
///
/// Keys can contain characters that XML 1.0 does not allow, even escaped. Each of them becomes
/// U+FFFD, because a parser would otherwise refuse the whole document. Clients that need such keys
/// in a listing request `encoding-type=url`, as SDKs do by default.
fn escape_into(out: &mut String, text: &str) {
    // Most text is plain. This scan has no branch, so the compiler can vectorize it.
    if !text.bytes().fold(false, |any, byte| any | is_special(byte)) {
        return out.push_str(text);
    }
    let mut rest = text;
    while let Some(at) = rest.bytes().position(is_special) {
        // Special bytes are ASCII or start a character, so `at` is a character boundary.
        let (plain, from) = rest.split_at(at);
        out.push_str(plain);
        let mut characters = from.chars();
        match characters.next() {
            Some('&') => out.push_str("&amp;"),
            Some('<') => out.push_str("&lt;"),
            Some('>') => out.push_str("&gt;"),
            Some('"') => out.push_str("&quot;"),
            Some(other) if is_forbidden(other) => out.push(char::REPLACEMENT_CHARACTER),
            // Written as a reference, because a parser would convert or drop it otherwise.
            Some(other) if other.is_control() => {
                let _ = write!(out, "&#x{:x};", u32::from(other));
            }
            Some(other) => out.push(other),
            None => {}
        }
        rest = characters.as_str();
    }
    out.push_str(rest);
}

/// Whether XML 1.0 cannot represent a character, even as a reference.
fn is_forbidden(character: char) -> bool {
    !matches!(character, '\t' | '\n' | '\r' | ' '..='\u{FFFD}' | '\u{10000}'..)
}

/// Whether a byte may need escaping: markup, control characters, and the first bytes of U+0080 to
/// U+00BF (the first half are control characters) and of U+F000 to U+FFFF (the last two are not
/// allowed in XML).
fn is_special(byte: u8) -> bool {
    let special = [b'&', b'<', b'>', b'"', 0x7F, 0xC2, 0xEF];
    special
        .iter()
        .fold(byte < 32, |is, one| is | (byte == *one))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_escaped() {
        let check = |text: &str, expected: &str| {
            let mut out = String::new();
            escape_into(&mut out, text);
            assert_eq!(out, expected);
        };
        check("plain ü 😀", "plain ü 😀");
        check("<a & \"b\">", "&lt;a &amp; &quot;b&quot;&gt;");
        check("a\r\n\tb\u{1}\u{FFFF}", "a&#xd;&#xa;&#x9;b\u{FFFD}\u{FFFD}");
        check("'", "'");
        check(
            "\u{7F}\u{85}\u{A0}\u{B5}\u{F000}\u{FEFF}",
            "&#x7f;&#x85;\u{A0}\u{B5}\u{F000}\u{FEFF}",
        );
    }
}
