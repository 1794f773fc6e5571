//! Ownership and public access: PublicAccessBlock and OwnershipControls.
//!
//! New buckets have AWS's current default, `BucketOwnerEnforced`: the owner of the bucket owns
//! every object, and access control lists have no effect.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/about-object-ownership.html>

use crate::acl::Ownership;
use crate::error::S3Error;
use crate::xml::Document;
use crate::xml::pull_parser::{PullParser, boolean, malformed, once};

/// The `PublicAccessBlockConfiguration` document.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublicAccessBlock {
    /// `BlockPublicAcls`: refuse public access control lists.
    pub block_public_acls: bool,
    /// `IgnorePublicAcls`: public access control lists have no effect.
    pub ignore_public_acls: bool,
    /// `BlockPublicPolicy`: refuse public policies.
    pub block_public_policy: bool,
    /// `RestrictPublicBuckets`: a public policy grants nothing to anonymous callers.
    pub restrict_public_buckets: bool,
}

impl PublicAccessBlock {
    /// All restrictions.
    pub const ALL: Self = Self {
        block_public_acls: true,
        ignore_public_acls: true,
        block_public_policy: true,
        restrict_public_buckets: true,
    };

    /// Parses a body; missing elements default to false.
    ///
    /// # Errors
    /// `MalformedXML`.
    pub fn parse(body: &[u8]) -> Result<Self, S3Error> {
        let mut parser = PullParser::begin(body, "PublicAccessBlockConfiguration")?;
        let mut found = [None; 4];
        parser.children(|parser, name| {
            let value = boolean(&parser.text()?)?;
            let [acls, ignore, policy, restrict] = &mut found;
            match name {
                "BlockPublicAcls" => once(acls, value),
                "IgnorePublicAcls" => once(ignore, value),
                "BlockPublicPolicy" => once(policy, value),
                "RestrictPublicBuckets" => once(restrict, value),
                _ => Err(malformed()),
            }
        })?;
        parser.finish()?;
        let [acls, ignore, policy, restrict] = found.map(|value| value.unwrap_or(false));
        Ok(Self {
            block_public_acls: acls,
            ignore_public_acls: ignore,
            block_public_policy: policy,
            restrict_public_buckets: restrict,
        })
    }

    /// Writes the document.
    pub fn to_xml(self) -> String {
        let mut document = Document::new("PublicAccessBlockConfiguration");
        document.boolean("BlockPublicAcls", self.block_public_acls);
        document.boolean("IgnorePublicAcls", self.ignore_public_acls);
        document.boolean("BlockPublicPolicy", self.block_public_policy);
        document.boolean("RestrictPublicBuckets", self.restrict_public_buckets);
        document.finish()
    }
}

/// The `OwnershipControls` document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnershipControls {
    /// `None`: `BucketOwnerEnforced`, the owner of the bucket owns every object.
    pub ownership: Option<Ownership>,
}

impl OwnershipControls {
    /// Parses a body.
    ///
    /// # Errors
    /// `MalformedXML`.
    pub fn parse(body: &[u8]) -> Result<Self, S3Error> {
        let mut parser = PullParser::begin(body, "OwnershipControls")?;
        let mut ownership = None;
        parser.children(|parser, name| match name {
            "Rule" => parser.children(|parser, name| match name {
                "ObjectOwnership" => once(&mut ownership, parser.text()?),
                _ => Err(malformed()),
            }),
            _ => Err(malformed()),
        })?;
        parser.finish()?;
        let name = ownership.ok_or_else(malformed)?;
        let ownership = Ownership::parse(&name).map_err(|_| malformed())?;
        Ok(Self { ownership })
    }

    /// Writes the document.
    pub fn to_xml(self) -> String {
        let mut document = Document::new("OwnershipControls");
        document.open("Rule");
        let name = self
            .ownership
            .map_or("BucketOwnerEnforced", Ownership::name);
        document.text("ObjectOwnership", name);
        document.finish()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use crate::error::ErrorCode;
    use proptest::prelude::*;

    #[test]
    fn ownership_round_trips() {
        for ownership in [
            None,
            Some(Ownership::Writer),
            Some(Ownership::BucketOwnerPreferred),
        ] {
            let controls = OwnershipControls { ownership };
            let read = OwnershipControls::parse(controls.to_xml().as_bytes());
            assert_eq!(read.unwrap(), controls);
        }
        let unknown = OwnershipControls { ownership: None }
            .to_xml()
            .replace("Enforced", "");
        let refused = OwnershipControls::parse(unknown.as_bytes()).unwrap_err();
        assert_eq!(refused.code, ErrorCode::MalformedXML);
    }

    proptest! {
        #[test]
        fn public_access_block_round_trips(flags: [bool; 4], text in any::<String>()) {
            let [a, b, c, d] = flags;
            let block = PublicAccessBlock { block_public_acls: a, ignore_public_acls: b, block_public_policy: c, restrict_public_buckets: d };
            prop_assert_eq!(PublicAccessBlock::parse(block.to_xml().as_bytes()).unwrap(), block);
            let _ = PublicAccessBlock::parse(text.as_bytes());
        }
    }
}
