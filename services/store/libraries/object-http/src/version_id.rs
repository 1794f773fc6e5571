//! Version ids as clients see them: opaque text, or `null`.

use crate::response::{self, Response};
use protocol::metadata::{Bucket, VersionId};
use s3_wire::error::S3Error;

/// The header that contains the version in a response.
pub const HEADER: &str = "x-amz-version-id";

/// Formats a version id: 16 opaque hexadecimal digits, or `null`.
pub fn text(version: VersionId) -> String {
    version.to_string()
}

/// Parses a version id.
///
/// # Errors
/// `InvalidArgument`.
pub fn parse(text: &str) -> Result<VersionId, S3Error> {
    if text == "null" {
        return Ok(VersionId::Null);
    }
    let is_well_formed = text.len() == 16
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(text, 16)
        .ok()
        .filter(|_| is_well_formed)
        .map(VersionId::Number)
        .ok_or_else(|| S3Error::argument("Invalid version id specified", "versionId", text))
}

/// Adds the version of an object to a response, unless the bucket never had versions.
pub fn set(response: &mut Response, bucket: &Bucket, version: VersionId) {
    if bucket.versioned || version != VersionId::Null {
        response::set(response, HEADER, &text(version));
    }
}

/// Adds the version that a write created. AWS sends no header if the write replaced the `null`
/// version.
pub fn set_created(response: &mut Response, version: Option<VersionId>) {
    if let Some(version @ VersionId::Number(_)) = version {
        response::set(response, HEADER, &text(version));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    #[test]
    fn version_id_round_trips() {
        for version in [
            VersionId::Null,
            VersionId::Number(0),
            VersionId::Number(u64::MAX),
        ] {
            assert_eq!(parse(&text(version)).unwrap(), version);
        }
        for bad in [
            "",
            "NULL",
            "+00000000000000f",
            "000000000000000F",
            "0",
            "3sL4kqtJlcpXroDTDmJ.rmSpXd3dIbrHY",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
