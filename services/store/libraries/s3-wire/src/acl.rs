//! Access control lists (ACLs) of buckets and objects. A request specifies one as a canned ACL
//! (`x-amz-acl`), as headers (`x-amz-grant-*`) or as a document.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/acl-overview.html>

use crate::error::{ErrorCode, S3Error};
use crate::headers::{Headers, single};
use crate::xml::pull_parser::{PullParser, malformed, once, too_many};
use crate::xml::{Document, Owner};

/// The maximum number of grants in an ACL (S3's limit).
pub const GRANTS_MAX: usize = 100;
/// The prefix of group URIs.
const GROUPS: &str = "http://acs.amazonaws.com/groups/";
/// The headers with grants.
const GRANT_HEADERS: [(&str, Permission); 5] = [
    ("x-amz-grant-full-control", Permission::FullControl),
    ("x-amz-grant-read", Permission::Read),
    ("x-amz-grant-read-acp", Permission::ReadAcp),
    ("x-amz-grant-write", Permission::Write),
    ("x-amz-grant-write-acp", Permission::WriteAcp),
];

/// The recipient of a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Grantee {
    /// The account with this ID.
    Account(String),
    /// `AllUsers`, including anonymous callers.
    Everybody,
    /// `AuthenticatedUsers`: any access key.
    Authenticated,
    /// The service that writes access logs.
    LogDelivery,
}

/// The permission of a grant, in the order in which AWS lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// Read an object, or list a bucket.
    Read,
    /// Write objects to a bucket.
    Write,
    /// Read the ACL.
    ReadAcp,
    /// Change the ACL.
    WriteAcp,
    /// All of these.
    FullControl,
}

/// The XML attributes of a `Grantee` element of the given type.
macro_rules! grantee_type {
    ($name:literal) => {
        concat!(
            "xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type=\"",
            $name,
            "\""
        )
    };
}

/// One entry of an ACL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The recipient.
    pub grantee: Grantee,
    /// The permission.
    pub permission: Permission,
}

impl Grantee {
    /// A group's URI without the common prefix; `None` for an account.
    fn uri(&self) -> Option<&'static str> {
        match self {
            Self::Account(_) => None,
            Self::Everybody => Some("global/AllUsers"),
            Self::Authenticated => Some("global/AuthenticatedUsers"),
            Self::LogDelivery => Some("s3/LogDelivery"),
        }
    }

    fn from_uri(uri: &str) -> Result<Self, S3Error> {
        let groups = [Self::Everybody, Self::Authenticated, Self::LogDelivery];
        let name = uri.strip_prefix(GROUPS);
        let found = groups.into_iter().find(|group| group.uri() == name);
        found
            .filter(|_| name.is_some())
            .ok_or_else(|| S3Error::argument("Invalid group uri", "uri", uri))
    }
}

impl Permission {
    /// The name used in XML.
    fn name(self) -> &'static str {
        match self {
            Self::Read => "READ",
            Self::Write => "WRITE",
            Self::ReadAcp => "READ_ACP",
            Self::WriteAcp => "WRITE_ACP",
            Self::FullControl => "FULL_CONTROL",
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        let mut all = GRANT_HEADERS.iter().map(|(_, permission)| *permission);
        all.find(|permission| permission.name() == name)
    }
}

fn grant(grantee: Grantee, permission: Permission) -> Grant {
    Grant {
        grantee,
        permission,
    }
}

/// The accounts that a canned ACL such as `bucket-owner-read` refers to.
#[derive(Clone, Copy, Debug)]
pub struct Owners<'a> {
    /// The owner of the object or the bucket that the ACL applies to.
    pub resource_owner: &'a str,
    /// The owner of the bucket.
    pub bucket_owner: &'a str,
}

/// Parses the grants in the request headers. `None` if there are no ACL headers.
///
/// # Errors
/// `InvalidArgument` for an unknown canned ACL, group or grantee type; `InvalidRequest` for a
/// canned ACL combined with explicit grants.
pub fn requested(headers: &dyn Headers, owners: Owners<'_>) -> Result<Option<Vec<Grant>>, S3Error> {
    let mut grants = Vec::new();
    let mut has_grants = false;
    for (name, permission) in GRANT_HEADERS {
        if let Some(value) = single(headers, name)? {
            has_grants = true;
            for grantee in value.split(',') {
                grants.push(grant(header_grantee(name, grantee)?, permission));
            }
        }
    }
    if grants.len() > GRANTS_MAX {
        return Err(too_many("Grant", GRANTS_MAX));
    }
    match single(headers, "x-amz-acl")? {
        None => Ok(has_grants.then_some(grants)),
        Some(_) if has_grants => {
            let message = "Specifying both Canned ACLs and Header Grants is not allowed";
            Err(S3Error::with(ErrorCode::InvalidRequest, message))
        }
        Some(name) => canned(name, owners).map(Some),
    }
}

/// The default ACL: full control for the owner.
pub fn private(owner: &str) -> Vec<Grant> {
    vec![grant(
        Grantee::Account(owner.to_owned()),
        Permission::FullControl,
    )]
}

/// The grants of a canned ACL.
fn canned(name: &str, owners: Owners<'_>) -> Result<Vec<Grant>, S3Error> {
    let bucket_owner = || Grantee::Account(owners.bucket_owner.to_owned());
    let more: Vec<(Grantee, Permission)> = match name {
        // `aws-exec-read` also grants access to an AWS service that does not exist here.
        "" | "private" | "aws-exec-read" => Vec::new(),
        "public-read" => vec![(Grantee::Everybody, Permission::Read)],
        "public-read-write" => vec![
            (Grantee::Everybody, Permission::Read),
            (Grantee::Everybody, Permission::Write),
        ],
        "authenticated-read" => vec![(Grantee::Authenticated, Permission::Read)],
        "bucket-owner-read" => vec![(bucket_owner(), Permission::Read)],
        "bucket-owner-full-control" => vec![(bucket_owner(), Permission::FullControl)],
        "log-delivery-write" => vec![
            (Grantee::LogDelivery, Permission::Write),
            (Grantee::LogDelivery, Permission::ReadAcp),
        ],
        other => return Err(S3Error::argument("", "x-amz-acl", other)),
    };
    let mut grants = private(owners.resource_owner);
    for (grantee, permission) in more {
        let new = grant(grantee, permission);
        if !grants.contains(&new) {
            grants.push(new);
        }
    }
    Ok(grants)
}

/// Parses `id="…"` or `uri="…"`; the quotes may be absent.
fn header_grantee(header: &str, text: &str) -> Result<Grantee, S3Error> {
    let (kind, value) = text.split_once('=').unwrap_or((text, ""));
    let value = value.trim().trim_matches('"');
    match kind.trim() {
        "id" if !value.is_empty() => Ok(Grantee::Account(value.to_owned())),
        "uri" => Grantee::from_uri(value),
        _ => {
            let message = "Argument format not recognized";
            Err(S3Error::argument(message, header, text))
        }
    }
}

/// Parses the document `AccessControlPolicy`; returns its grants.
///
/// # Errors
/// `MalformedXML`; `InvalidArgument` for an unknown group.
pub fn parse(body: &[u8]) -> Result<Vec<Grant>, S3Error> {
    let mut parser = PullParser::begin(body, "AccessControlPolicy")?;
    let (mut owner, mut grants) = (None, None);
    parser.children(|parser, name| match name {
        "Owner" => {
            let mut id = None;
            parser.children(|parser, name| match name {
                "ID" => once(&mut id, parser.text()?),
                "DisplayName" => parser.text().map(drop),
                _ => Err(malformed()),
            })?;
            once(&mut owner, id)
        }
        "AccessControlList" => {
            let mut found = Vec::new();
            parser.children(|parser, name| match name {
                "Grant" if found.len() < GRANTS_MAX => {
                    found.push(document_grant(parser)?);
                    Ok(())
                }
                "Grant" => Err(too_many(name, GRANTS_MAX)),
                _ => Err(malformed()),
            })?;
            once(&mut grants, found)
        }
        _ => Err(malformed()),
    })?;
    parser.finish()?;
    Ok(grants.unwrap_or_default())
}

fn document_grant(parser: &mut PullParser<'_>) -> Result<Grant, S3Error> {
    let (mut id, mut uri, mut permission) = (None, None, None);
    parser.children(|parser, name| match name {
        "Grantee" => parser.children(|parser, name| match name {
            "ID" => once(&mut id, parser.text()?),
            "URI" => once(&mut uri, parser.text()?),
            "DisplayName" | "Type" => parser.text().map(drop),
            _ => Err(malformed()),
        }),
        "Permission" => once(&mut permission, parser.text()?),
        _ => Err(malformed()),
    })?;
    let grantee = match (id, uri) {
        (Some(id), None) => Grantee::Account(id),
        (None, Some(uri)) => Grantee::from_uri(&uri)?,
        _ => return Err(malformed()),
    };
    let permission = permission.as_deref().and_then(Permission::from_name);
    Ok(grant(grantee, permission.ok_or_else(malformed)?))
}

/// A stored ACL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessList {
    /// The account that owns the object or the bucket.
    pub owner: String,
    /// At most [`GRANTS_MAX`].
    pub grants: Vec<Grant>,
}

impl AccessList {
    /// The default ACL of an object or a bucket.
    pub fn private(owner: &str) -> Self {
        Self {
            owner: owner.to_owned(),
            grants: private(owner),
        }
    }

    /// Whether the ACL grants `wanted` to `caller`, which is `None` if anonymous. Group grants
    /// apply only if `is_public` is set.
    pub fn allows(&self, caller: Option<&str>, wanted: Permission, is_public: bool) -> bool {
        self.grants.iter().any(|grant| {
            let to_caller = match &grant.grantee {
                Grantee::Account(id) => caller == Some(id.as_str()),
                Grantee::Everybody => is_public,
                Grantee::Authenticated => is_public && caller.is_some(),
                Grantee::LogDelivery => false,
            };
            to_caller && (grant.permission == wanted || grant.permission == Permission::FullControl)
        })
    }

    /// Whether the ACL has a grant to `AllUsers` or `AuthenticatedUsers`.
    pub fn is_public(&self) -> bool {
        let mut grants = self.grants.iter();
        grants.any(|grant| matches!(grant.grantee, Grantee::Everybody | Grantee::Authenticated))
    }

    /// Whether the ACL has a grant to anyone but its owner.
    pub fn grants_to_others(&self) -> bool {
        let is_owner =
            |grantee: &Grantee| matches!(grantee, Grantee::Account(id) if *id == self.owner);
        self.grants.iter().any(|grant| !is_owner(&grant.grantee))
    }

    /// Serializes the ACL as one space-separated line: the owner, then each grant. Account IDs are
    /// access keys, which contain no spaces.
    pub fn to_text(&self) -> String {
        let mut text = self.owner.clone();
        for grant in &self.grants {
            let grantee = match &grant.grantee {
                Grantee::Account(id) => id.as_str(),
                Grantee::Everybody => "*",
                Grantee::Authenticated => "+",
                Grantee::LogDelivery => "@logs",
            };
            for part in [" ", grant.permission.name(), ":", grantee] {
                text.push_str(part);
            }
        }
        text
    }

    /// Parses the output of [`AccessList::to_text`].
    pub fn from_text(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let owner = words.next()?.to_owned();
        let grants = words.map(|word| {
            let (permission, grantee) = word.split_once(':')?;
            let grantee = match grantee {
                "*" => Grantee::Everybody,
                "+" => Grantee::Authenticated,
                "@logs" => Grantee::LogDelivery,
                id => Grantee::Account(id.to_owned()),
            };
            Some(grant(grantee, Permission::from_name(permission)?))
        });
        Some(Self {
            owner,
            grants: grants.collect::<Option<_>>()?,
        })
    }
}

/// The object ownership setting of a bucket with ACLs enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Ownership {
    /// Objects belong to the access key that wrote them.
    Writer,
    /// Objects belong to the bucket owner if the upload grants that owner full control, and
    /// otherwise to the writer.
    BucketOwnerPreferred,
}

impl Ownership {
    /// The name used in headers and XML.
    pub fn name(self) -> &'static str {
        match self {
            Self::Writer => "ObjectWriter",
            Self::BucketOwnerPreferred => "BucketOwnerPreferred",
        }
    }

    /// Parses a name. `None` means that ACLs are disabled.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub fn parse(name: &str) -> Result<Option<Self>, S3Error> {
        match name {
            "BucketOwnerEnforced" => Ok(None),
            "ObjectWriter" => Ok(Some(Self::Writer)),
            "BucketOwnerPreferred" => Ok(Some(Self::BucketOwnerPreferred)),
            other => {
                let message = "Invalid x-amz-object-ownership header";
                Err(S3Error::argument(message, "x-amz-object-ownership", other))
            }
        }
    }
}

/// The ACL setting of a bucket with ACLs enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketAcl {
    /// The owner of new objects.
    pub ownership: Ownership,
    /// The bucket's own ACL.
    pub list: AccessList,
}

impl BucketAcl {
    /// The stored setting after DeleteBucketOwnershipControls. It is deliberately unparsable, so
    /// every release treats ACLs as disabled.
    pub const DELETED: &str = "deleted";

    /// The stored form of the setting.
    pub fn to_text(&self) -> String {
        format!("{} {}", self.ownership.name(), self.list.to_text())
    }

    /// Reads the setting.
    pub fn from_text(text: &str) -> Option<Self> {
        let (ownership, list) = text.split_once(' ')?;
        Some(Self {
            ownership: Ownership::parse(ownership).ok()??,
            list: AccessList::from_text(list)?,
        })
    }
}

/// Writes the document `AccessControlPolicy`. As with AWS, the grants to groups come first.
pub fn to_xml(owner: &Owner<'_>, grants: &[Grant]) -> String {
    let mut document = Document::new("AccessControlPolicy");
    document.owner("Owner", owner);
    document.open("AccessControlList");
    let mut grants = Vec::from_iter(grants);
    grants.sort_by_key(|grant| (grant.grantee.uri().is_none(), grant.permission));
    for grant in grants {
        document.open("Grant");
        match (&grant.grantee, grant.grantee.uri()) {
            (Grantee::Account(id), _) => {
                document.open_with("Grantee", grantee_type!("CanonicalUser"));
                document.text("ID", id);
                document.text(
                    "DisplayName",
                    if id == owner.id {
                        owner.display_name
                    } else {
                        id
                    },
                );
            }
            (_, group) => {
                document.open_with("Grantee", grantee_type!("Group"));
                document.text("URI", &[GROUPS, group.unwrap_or_default()].concat());
            }
        }
        document.close();
        document.text("Permission", grant.permission.name());
        document.close();
    }
    document.finish()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use proptest::prelude::*;

    const OWNER: Owner<'_> = Owner {
        id: "me",
        display_name: "I",
    };

    const OWNERS: Owners<'_> = Owners {
        resource_owner: "me",
        bucket_owner: "you",
    };

    fn parse_headers(
        headers: &[(&'static str, &'static str)],
    ) -> Result<Option<Vec<Grant>>, S3Error> {
        requested(&headers.to_vec(), OWNERS)
    }

    #[test]
    fn canned_acls_and_headers_become_grants() {
        let everybody = grant(Grantee::Everybody, Permission::Read);
        assert_eq!(parse_headers(&[("host", "h")]).unwrap(), None);
        let mine = private("me");
        let canned = |name| parse_headers(&[("x-amz-acl", name)]).unwrap().unwrap();
        assert_eq!(canned("private"), mine);
        assert_eq!(
            canned("public-read"),
            [mine.clone(), vec![everybody.clone()]].concat()
        );
        assert_eq!(
            canned("bucket-owner-full-control"),
            [mine, private("you")].concat()
        );
        let by_header = (
            "x-amz-grant-read",
            "uri=\"http://acs.amazonaws.com/groups/global/AllUsers\"",
        );
        assert_eq!(parse_headers(&[by_header]).unwrap(), Some(vec![everybody]));
        let account = |id: &str| Grantee::Account(id.into());
        let two = parse_headers(&[("x-amz-grant-full-control", "id=a, id=\"b\"")]);
        let full = [account("a"), account("b")].map(|one| grant(one, Permission::FullControl));
        assert_eq!(two.unwrap().unwrap(), full);
        for (headers, code) in [
            (&[("x-amz-acl", "nonsense")][..], ErrorCode::InvalidArgument),
            (
                &[("x-amz-grant-read", "everybody")],
                ErrorCode::InvalidArgument,
            ),
            (
                &[("x-amz-grant-read", "uri=http://x")],
                ErrorCode::InvalidArgument,
            ),
            (
                &[("x-amz-acl", "private"), ("x-amz-grant-read", "id=a")],
                ErrorCode::InvalidRequest,
            ),
        ] {
            assert_eq!(
                parse_headers(headers).unwrap_err().code,
                code,
                "{headers:?}"
            );
        }
    }

    #[test]
    fn stored_acl_decides_access() {
        let grants = vec![
            grant(Grantee::Account("app".into()), Permission::FullControl),
            grant(Grantee::Everybody, Permission::Read),
            grant(Grantee::Authenticated, Permission::WriteAcp),
            grant(Grantee::LogDelivery, Permission::Write),
        ];
        let list = AccessList {
            owner: "me".into(),
            grants,
        };
        for ownership in [Ownership::Writer, Ownership::BucketOwnerPreferred] {
            let kept = BucketAcl {
                ownership,
                list: list.clone(),
            };
            assert_eq!(BucketAcl::from_text(&kept.to_text()), Some(kept));
        }
        use Permission::{Read, Write, WriteAcp};
        for (caller, wanted, is_public, allowed) in [
            (None, Read, true, true),
            (None, Read, false, false),
            (None, WriteAcp, true, false),
            (Some("x"), WriteAcp, true, true),
            (Some("x"), Write, true, false),
            (Some("app"), Write, false, true),
        ] {
            assert_eq!(
                list.allows(caller, wanted, is_public),
                allowed,
                "{caller:?}"
            );
        }
        assert!(list.is_public() && !AccessList::private("me").is_public());
        assert_eq!(AccessList::from_text("me READ"), None);
    }

    #[test]
    fn document_round_trips() {
        let grants = [
            grant(Grantee::Account("me".into()), Permission::FullControl),
            grant(Grantee::Everybody, Permission::Read),
            grant(Grantee::LogDelivery, Permission::WriteAcp),
        ];
        let document = to_xml(&OWNER, &grants);
        assert!(document.contains("xsi:type=\"CanonicalUser\"><ID>me</ID><DisplayName>I<"));
        let sorted = [1, 2, 0].map(|index| grants[index].clone());
        assert_eq!(parse(document.as_bytes()).unwrap(), sorted);
        for wrong in ["READ", "AllUsers"] {
            let other = document.replace(wrong, "other");
            assert!(parse(other.as_bytes()).is_err(), "{wrong}");
        }
        assert!(parse(b"<Acl/>").is_err());
    }

    proptest! {
        #[test]
        fn no_text_breaks_the_parsers(text in any::<String>()) {
            let _ = parse(text.as_bytes());
            let _ = BucketAcl::from_text(&text);
            let _ = requested(&vec![("x-amz-acl", text.clone())], OWNERS);
            let _ = requested(&vec![("x-amz-grant-read", text)], OWNERS);
        }
    }
}
