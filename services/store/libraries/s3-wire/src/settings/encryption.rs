//! A bucket's default encryption: the document of PutBucketEncryption.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketEncryption.html>

use crate::encryption::{ALGORITHM, KMS, KmsRequest};
use crate::error::S3Error;
use crate::xml::Document;
use crate::xml::pull_parser::{PullParser, boolean, malformed, once};

/// The encryption applied when an upload does not request any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketEncryption {
    /// `None`: SSE-S3.
    pub kms: Option<KmsRequest>,
    /// Stored and returned, but otherwise ignored: on AWS it only reduces KMS costs.
    pub bucket_key_enabled: bool,
}

impl BucketEncryption {
    /// Parses a body.
    ///
    /// # Errors
    /// `MalformedXML`; `InvalidArgument` for a key ID with `AES256`; `NotImplemented` for
    /// dual-layer encryption (DSSE-KMS) and for blocking SSE-C.
    pub fn parse(body: &[u8]) -> Result<Self, S3Error> {
        let mut parser = PullParser::begin(body, "ServerSideEncryptionConfiguration")?;
        let mut found = None;
        parser.children(|parser, name| match name {
            "Rule" => once(&mut found, rule(parser)?),
            _ => Err(malformed()),
        })?;
        parser.finish()?;
        found.ok_or_else(malformed)
    }

    /// Writes the document of GetBucketEncryption.
    pub fn to_xml(&self) -> String {
        let mut document = Document::new("ServerSideEncryptionConfiguration");
        document.open("Rule");
        document.open("ApplyServerSideEncryptionByDefault");
        match &self.kms {
            None => document.text("SSEAlgorithm", ALGORITHM),
            Some(kms) => {
                document.text("SSEAlgorithm", KMS);
                if let Some(key) = &kms.key {
                    document.text("KMSMasterKeyID", key);
                }
            }
        }
        document.close();
        document.boolean("BucketKeyEnabled", self.bucket_key_enabled);
        document.close();
        document.finish()
    }
}

fn rule(parser: &mut PullParser<'_>) -> Result<BucketEncryption, S3Error> {
    let (mut applied, mut bucket_key, mut blocked) = (None, None, None);
    parser.children(|parser, name| match name {
        "ApplyServerSideEncryptionByDefault" => once(&mut applied, default_encryption(parser)?),
        "BucketKeyEnabled" => once(&mut bucket_key, boolean(&parser.text()?)?),
        "BlockedEncryptionTypes" => once(&mut blocked, blocked_types(parser)?),
        _ => Err(malformed()),
    })?;
    let bucket_key = bucket_key.unwrap_or(false);
    let kms = applied.ok_or_else(malformed)?;
    Ok(BucketEncryption {
        kms: kms.map(|kms| KmsRequest { bucket_key, ..kms }),
        bucket_key_enabled: bucket_key,
    })
}

fn default_encryption(parser: &mut PullParser<'_>) -> Result<Option<KmsRequest>, S3Error> {
    let (mut algorithm, mut key) = (None, None);
    parser.children(|parser, name| match name {
        "SSEAlgorithm" => once(&mut algorithm, parser.text()?),
        "KMSMasterKeyID" => once(&mut key, parser.text()?),
        _ => Err(malformed()),
    })?;
    match (algorithm.as_deref(), key) {
        (Some(ALGORITHM), None) => Ok(None),
        (Some(KMS), key) => Ok(Some(KmsRequest {
            key: key.filter(|key| !key.is_empty()),
            ..KmsRequest::default()
        })),
        (Some(ALGORITHM), Some(key)) => {
            let message = "a KMSMasterKeyID is not applicable if the default sse algorithm is not \
                           aws:kms or aws:kms:dsse";
            Err(S3Error::argument(message, "KMSMasterKeyID", key))
        }
        (Some(dsse @ "aws:kms:dsse"), _) => Err(S3Error::not_implemented("SSEAlgorithm", dsse)),
        _ => Err(malformed()),
    }
}

/// Accepts only `NONE`, which blocks nothing. The server cannot enforce any other value.
fn blocked_types(parser: &mut PullParser<'_>) -> Result<(), S3Error> {
    parser.children(|parser, name| {
        let kind = parser.text()?;
        match (name, kind.as_str()) {
            ("EncryptionType", "NONE") => Ok(()),
            ("EncryptionType", "SSE-C") => Err(S3Error::not_implemented("EncryptionType", "SSE-C")),
            _ => Err(malformed()),
        }
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use crate::error::ErrorCode;
    use proptest::prelude::*;

    fn of(rule: &str) -> Result<BucketEncryption, S3Error> {
        let body = format!(
            "<ServerSideEncryptionConfiguration>{rule}</ServerSideEncryptionConfiguration>"
        );
        BucketEncryption::parse(body.as_bytes())
    }

    fn applying(inner: &str) -> String {
        format!(
            "<Rule><ApplyServerSideEncryptionByDefault>{inner}</ApplyServerSideEncryptionByDefault></Rule>"
        )
    }

    #[test]
    fn the_document_round_trips() {
        for bucket_key_enabled in [false, true] {
            let kms = |key: Option<&str>| {
                Some(KmsRequest {
                    key: key.map(str::to_owned),
                    context: String::new(),
                    bucket_key: bucket_key_enabled,
                })
            };
            for kms in [None, kms(None), kms(Some("alias/a<b"))] {
                let encryption = BucketEncryption {
                    kms,
                    bucket_key_enabled,
                };
                let parsed = BucketEncryption::parse(encryption.to_xml().as_bytes());
                assert_eq!(parsed.unwrap(), encryption);
            }
        }
    }

    #[test]
    fn unsupported_encryption_is_refused_by_name() {
        let check = |rule: &str, code| assert_eq!(of(rule).unwrap_err().code, code, "{rule}");
        let aes = "<SSEAlgorithm>AES256</SSEAlgorithm>";
        check(
            &applying("<SSEAlgorithm>aws:kms:dsse</SSEAlgorithm>"),
            ErrorCode::NotImplemented,
        );
        check(
            &applying(&format!("{aes}<KMSMasterKeyID>k</KMSMasterKeyID>")),
            ErrorCode::InvalidArgument,
        );
        let blocks = |kind: &str| {
            format!(
                "<Rule><ApplyServerSideEncryptionByDefault>{aes}</ApplyServerSideEncryptionByDefault>\
                 <BlockedEncryptionTypes><EncryptionType>{kind}</EncryptionType></BlockedEncryptionTypes></Rule>"
            )
        };
        check(&blocks("SSE-C"), ErrorCode::NotImplemented);
        assert!(of(&blocks("NONE")).is_ok());
        for rule in ["", "<Rule/>", &applying(""), &applying(aes).repeat(2)] {
            check(rule, ErrorCode::MalformedXML);
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_or_refused(inner in ".{0,200}") {
            let _ = of(&inner);
            let _ = of(&applying(&inner));
        }
    }
}
