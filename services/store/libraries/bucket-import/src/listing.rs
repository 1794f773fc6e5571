//! Parses another store's bucket, object and version listings.

use crate::{Failure, Result, with_context};
use outside::xml::each_text;
use protocol::metadata::VersionId;
use s3_wire::dates::parse_iso8601;

/// Matches the metadata service's version IDs, whose upper 48 bits are a time in milliseconds.
const ORDERS_PER_MS: u64 = 1 << 16;

/// A version of an object, or a delete marker, in either store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Version {
    /// The version ID in the store that listed it; `None` in an unversioned bucket.
    pub(crate) name: Option<String>,
    /// Its sort order in the local store, from [`assign_orders`].
    pub(crate) order: u64,
    pub(crate) modified_ms: u64,
    pub(crate) is_latest: bool,
    /// Size and ETag; `None` for a delete marker.
    pub(crate) object: Option<(u64, String)>,
}

impl Version {
    /// Its version ID in the local store.
    pub(crate) fn id(&self) -> VersionId {
        match self.name.as_deref() {
            None | Some("null") => VersionId::Null,
            Some(_) => VersionId::Number(self.order),
        }
    }

    /// Whether the two listing entries are equal, ignoring `name`.
    pub(crate) fn matches(&self, other: &Self) -> bool {
        (self.id(), self.modified_ms, &self.object)
            == (other.id(), other.modified_ms, &other.object)
    }
}

/// Sorts the versions of one key from the newest to the oldest, and derives their orders from their
/// times. So each pass gives a version the same id, and clients' new versions sort above it.
pub(crate) fn assign_orders(versions: &mut [Version]) {
    versions.sort_by_key(|version| std::cmp::Reverse((version.is_latest, version.modified_ms)));
    let mut previous = 0_u64;
    for version in versions.iter_mut().rev() {
        let by_time = version.modified_ms.saturating_mul(ORDERS_PER_MS);
        version.order = by_time.max(previous.saturating_add(1));
        previous = version.order;
    }
}

/// A page of ListObjectsV2 or of ListObjectVersions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// Ordered by key.
    pub(crate) versions: Vec<(String, Version)>,
    pub(crate) prefixes: Vec<String>,
    pub(crate) is_truncated: bool,
    /// Where a listing of versions continues: key and version.
    pub(crate) markers: (Option<String>, Option<String>),
}

/// The fields of the entry that is being read.
#[derive(Default)]
struct Fields {
    key: Option<String>,
    name: Option<String>,
    modified_ms: Option<u64>,
    is_latest: bool,
    size: Option<u64>,
    etag: Option<String>,
}

impl Fields {
    fn finish(self, is_marker: bool) -> Option<(String, Version)> {
        let version = Version {
            name: self.name,
            order: 0,
            modified_ms: self.modified_ms?,
            is_latest: self.is_latest,
            object: match is_marker {
                true => None,
                false => Some((self.size?, self.etag?)),
            },
        };
        Some((self.key?, version))
    }
}

impl Page {
    /// A damaged listing is an error: if it were treated as merely shorter, imported objects would
    /// be removed.
    pub(crate) fn parse(xml: &[u8]) -> Result<Self> {
        let (mut page, mut fields, mut entries) = (Self::default(), Fields::default(), Vec::new());
        let (mut prefix, mut is_encoded, mut is_complete) = (String::new(), false, false);
        let parsed = each_text(xml, |name, text| match name {
            "Key" => fields.key = Some(text),
            "VersionId" => fields.name = Some(text),
            "LastModified" => fields.modified_ms = parse_time_ms(&text),
            "IsLatest" => fields.is_latest = text == "true",
            "Size" => fields.size = text.parse().ok(),
            "ETag" => fields.etag = Some(text.trim_matches('"').into()),
            "Contents" | "Version" | "DeleteMarker" => {
                entries.push(std::mem::take(&mut fields).finish(name == "DeleteMarker"));
            }
            "Prefix" => prefix = text,
            "CommonPrefixes" => page.prefixes.push(std::mem::take(&mut prefix)),
            "IsTruncated" => page.is_truncated = text == "true",
            "NextKeyMarker" => page.markers.0 = Some(text).filter(|text| !text.is_empty()),
            "NextVersionIdMarker" => page.markers.1 = Some(text).filter(|text| !text.is_empty()),
            "EncodingType" => is_encoded = text == "url",
            "ListBucketResult" | "ListVersionsResult" => is_complete = true,
            _ => {}
        });
        parsed.map_err(with_context("the listing"))?;
        let entries: Option<Vec<_>> = entries.into_iter().collect();
        page.versions = entries.filter(|_| is_complete).ok_or_else(invalid)?;
        let keys = page.versions.iter_mut().map(|(key, _)| key);
        let texts = keys.chain(&mut page.prefixes).chain(&mut page.markers.0);
        for text in texts.filter(|_| is_encoded) {
            *text = s3_wire::query::decode(text, true)
                .map_err(|_| invalid())?
                .into_owned();
        }
        page.versions.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(page)
    }
}

/// The names in ListBuckets, each with its creation time in milliseconds since 1970.
pub(crate) fn parse_buckets(xml: &[u8]) -> Result<Vec<(String, Option<u64>)>> {
    let (mut buckets, mut name, mut created_ms) = (Vec::new(), None, None);
    let mut is_complete = false;
    let parsed = each_text(xml, |element, text| match element {
        "Name" => name = Some(text),
        "CreationDate" => created_ms = parse_time_ms(&text),
        "Bucket" => buckets.extend(name.take().map(|name| (name, created_ms.take()))),
        "ListAllMyBucketsResult" => is_complete = true,
        _ => {}
    });
    parsed.map_err(with_context("the list of buckets"))?;
    is_complete.then_some(buckets).ok_or_else(invalid)
}

/// Parses `2009-10-12T17:50:30.123Z` as milliseconds since 1970.
pub(crate) fn parse_time_ms(text: &str) -> Option<u64> {
    let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
    let digits = fraction.chars().take_while(char::is_ascii_digit);
    let ms: String = digits.chain("000".chars()).take(3).collect();
    Some(parse_iso8601(text)? * 1_000 + ms.parse::<u64>().ok()?)
}

fn invalid() -> Failure {
    Failure("the response is not a valid S3 listing".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_get_orders_from_their_times() {
        let version = |name: &str, time: &str, latest: bool| {
            format!(
                "<Version><Key>a+%2B</Key><VersionId>{name}</VersionId><IsLatest>{latest}</IsLatest>\
                 <LastModified>1970-01-01T00:00:{time}Z</LastModified><Size>1</Size><ETag>&#34;e&#34;</ETag></Version>"
            )
        };
        let entries = [
            ("d", "01", true),
            ("c", "02.5", false),
            ("b", "02.500", false),
        ];
        let entries =
            String::from_iter(entries.map(|(name, time, latest)| version(name, time, latest)));
        let xml = format!(
            "<ListVersionsResult>{entries}<EncodingType>url</EncodingType></ListVersionsResult>"
        );
        let (keys, mut versions): (Vec<_>, Vec<_>) = Page::parse(xml.as_bytes())
            .unwrap()
            .versions
            .into_iter()
            .unzip();
        assert_eq!(keys, ["a +"; 3]);
        assign_orders(&mut versions);
        let orders = versions
            .iter()
            .map(|one| (one.name.as_deref().unwrap(), one.order - (2_500 << 16)));
        assert_eq!(Vec::from_iter(orders), [("d", 2), ("c", 1), ("b", 0)]);
    }

    #[test]
    fn damaged_listing_is_an_error() {
        for xml in [
            "",
            "<html>Welcome</html>",
            "<ListBucketResult><Contents><Key>a</Key>",
            "<ListBucketResult><Contents><Key>a</Key></Contents></ListBucketResult>",
        ] {
            assert!(Page::parse(xml.as_bytes()).is_err(), "{xml}");
            assert!(parse_buckets(xml.as_bytes()).is_err(), "{xml}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_listing_is_parsed_or_refused(
            inner in "(</?(Contents|DeleteMarker|Key|Size|ETag|LastModified|Bucket|Name)>|1970-01-01T00:00:00|[0-9&;.%Z]){0,40}"
        ) {
            let xml = format!("<ListBucketResult>{inner}</ListBucketResult>");
            let _ = (parse_buckets(xml.as_bytes()), parse_time_ms(&inner));
            if let Ok(page) = Page::parse(xml.as_bytes()) {
                let entries = xml.matches("</Contents>").count() + xml.matches("</DeleteMarker>").count();
                assert_eq!(page.versions.len(), entries);
            }
        }
    }
}
