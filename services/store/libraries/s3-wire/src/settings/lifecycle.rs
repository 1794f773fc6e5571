//! `LifecycleConfiguration`: converts between S3's XML and the expiration rules that the metadata
//! service applies.
//!
//! Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketLifecycleConfiguration.html>

use super::rules;
use crate::dates::{DAY_S, iso8601, parse_date_or_time};
use crate::error::{ErrorCode, S3Error};
use crate::tags::{self, OBJECT_TAGS_MAX};
use crate::xml::pull_parser::{PullParser, boolean, malformed, once};
use crate::xml::{Document, tagging};
use protocol::bucket_settings::{
    Expiration, FilterForm, LIFECYCLE_RULES_MAX, Lifecycle, LifecycleFilter, LifecycleRule,
    NoncurrentExpiration, Transition,
};

/// The maximum rule ID length, in characters.
const ID_MAX: usize = 255;
/// The maximum number of transitions per rule: one for each storage class, for current and
/// noncurrent versions.
const TRANSITIONS_MAX: usize = 16;
/// The maximum length of a storage class name.
const CLASS_BYTES_MAX: usize = 32;

/// Parses a body.
///
/// # Errors
/// `MalformedXML`; `InvalidRequest` and `InvalidArgument` with AWS's message; `NotImplemented` for
/// transitions in an enabled rule, because all storage classes are the same here, and for MinIO's
/// actions on all versions.
pub fn parse_lifecycle(body: &[u8]) -> Result<Lifecycle, S3Error> {
    let root = "LifecycleConfiguration";
    let mut rules = rules(body, root, "Rule", LIFECYCLE_RULES_MAX, rule)?;
    assign_ids(&mut rules)?;
    Ok(Lifecycle {
        rules,
        minimum_varies: false,
    })
}

/// Generates missing IDs and refuses duplicate ones.
fn assign_ids(rules: &mut [LifecycleRule]) -> Result<(), S3Error> {
    let mut names: Vec<String> = rules.iter().map(|rule| rule.id.clone()).collect();
    names.retain(|name| !name.is_empty());
    names.sort_unstable();
    if names.array_windows().any(|[one, next]| one == next) {
        let message = "Rule ID must be unique. Found same ID for more than one rule";
        return Err(S3Error::with(ErrorCode::InvalidArgument, message));
    }
    let mut number = 0_usize;
    for rule in rules.iter_mut().filter(|rule| rule.id.is_empty()) {
        loop {
            number += 1;
            let name = format!("rule-{number}");
            if !names.contains(&name) {
                rule.id = name;
                break;
            }
        }
    }
    Ok(())
}

fn rule(parser: &mut PullParser<'_>) -> Result<LifecycleRule, S3Error> {
    let (mut id, mut status, mut filter, mut prefix) = (None, None, None, None);
    let (mut expiration, mut noncurrent, mut abort) = (None, None, None);
    let mut transitions = Vec::new();
    parser.children(|parser, name| match name {
        "ID" => once(&mut id, parser.text()?),
        "Status" => once(&mut status, parser.text()?),
        "Prefix" => once(&mut prefix, parser.text()?),
        "Filter" => once(&mut filter, self::filter(parser)?),
        "Expiration" => once(&mut expiration, self::expiration(parser)?),
        "NoncurrentVersionExpiration" => once(&mut noncurrent, self::noncurrent(parser)?),
        "AbortIncompleteMultipartUpload" => once(&mut abort, self::abort(parser)?),
        "DelMarkerExpiration" | "AllVersionsExpiration" => {
            Err(S3Error::not_implemented("Element", name))
        }
        "Transition" | "NoncurrentVersionTransition" if transitions.len() < TRANSITIONS_MAX => {
            transitions.push(transition(parser, name)?);
            Ok(())
        }
        _ => Err(malformed()),
    })?;
    let filter = match (filter, prefix) {
        (Some(filter), None) => filter,
        (None, Some(prefix)) => LifecycleFilter {
            prefix,
            form: FilterForm::Rule,
            ..LifecycleFilter::default()
        },
        _ => return Err(malformed()),
    };
    let enabled = match status.as_deref() {
        Some("Enabled") => true,
        Some("Disabled") => false,
        _ => return Err(malformed()),
    };
    if enabled && !transitions.is_empty() {
        return Err(S3Error::not_implemented("Element", "Transition"));
    }
    let rule = LifecycleRule {
        id: id.unwrap_or_default(),
        enabled,
        filter,
        expiration: expiration.flatten(),
        noncurrent,
        abort_uploads_days: abort,
        transitions,
    };
    check(&rule)?;
    Ok(rule)
}

fn check(rule: &LifecycleRule) -> Result<(), S3Error> {
    let invalid = |message: &str| Err(S3Error::with(ErrorCode::InvalidRequest, message));
    if rule.id.chars().count() > ID_MAX {
        let message = "ID length should not exceed allowed limit of 255";
        return Err(S3Error::with(ErrorCode::InvalidArgument, message));
    }
    let (filter, aborts) = (&rule.filter, rule.abort_uploads_days.is_some());
    let has_transitions = !rule.transitions.is_empty();
    if rule.expiration.is_none() && rule.noncurrent.is_none() && !aborts && !has_transitions {
        return invalid("At least one action needs to be specified in a rule");
    }
    let sized = filter.larger_than.is_some() || filter.smaller_than.is_some();
    if aborts && (!filter.tags.is_empty() || sized) {
        return invalid(
            "AbortIncompleteMultipartUpload cannot be specified with Tags or ObjectSize",
        );
    }
    let markers = rule.expiration == Some(Expiration::DeleteMarker);
    if markers && (!filter.tags.is_empty() || sized) {
        return invalid("ExpiredObjectDeleteMarker cannot be specified with Tags or ObjectSize");
    }
    if let (Some(larger), Some(smaller)) = (filter.larger_than, filter.smaller_than)
        && smaller <= larger.saturating_add(1)
    {
        return invalid(
            "'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'",
        );
    }
    tags::check(&filter.tags, OBJECT_TAGS_MAX)
}

fn filter(parser: &mut PullParser<'_>) -> Result<LifecycleFilter, S3Error> {
    let (mut filter, mut conditions, mut and) = (LifecycleFilter::default(), 0_usize, false);
    let mut prefix = None;
    parser.children(|parser, name| match name {
        "And" if conditions == 0 && !and => {
            and = true;
            parser.children(|parser, name| condition(parser, name, &mut filter, &mut prefix))
        }
        name if !and => {
            conditions += 1;
            condition(parser, name, &mut filter, &mut prefix)
        }
        _ => Err(malformed()),
    })?;
    filter.form = match (and, conditions) {
        (true, 0) => FilterForm::And,
        (false, 0) => FilterForm::Empty,
        (false, 1) => FilterForm::One,
        _ => return Err(malformed()),
    };
    filter.prefix = prefix.unwrap_or_default();
    Ok(filter)
}

fn condition(
    parser: &mut PullParser<'_>,
    name: &str,
    filter: &mut LifecycleFilter,
    prefix: &mut Option<String>,
) -> Result<(), S3Error> {
    match name {
        "Prefix" => once(prefix, parser.text()?),
        "Tag" => {
            // MinIO's clients omit an empty value.
            filter.tags.push(tagging::tag(parser, Some(String::new()))?);
            Ok(())
        }
        "ObjectSizeGreaterThan" => once(&mut filter.larger_than, number(&parser.text()?)?),
        "ObjectSizeLessThan" => once(&mut filter.smaller_than, number(&parser.text()?)?),
        _ => Err(malformed()),
    }
}

/// `None` if the element only says that delete markers do not expire, as Terraform writes it.
fn expiration(parser: &mut PullParser<'_>) -> Result<Option<Expiration>, S3Error> {
    let (mut found, mut is_empty) = (None, true);
    parser.children(|parser, name| {
        if name == "ExpiredObjectAllVersions" {
            return parser.unsupported_flag(name);
        }
        let text = parser.text()?;
        is_empty = false;
        let one = match name {
            "Days" => Expiration::Days(days(&text, "Expiration")?),
            "Date" => Expiration::Date(midnight(&text)?),
            "ExpiredObjectDeleteMarker" => match boolean(&text)? {
                true => Expiration::DeleteMarker,
                false => return Ok(()),
            },
            _ => return Err(malformed()),
        };
        once(&mut found, one)
    })?;
    match is_empty {
        true => Err(malformed()),
        false => Ok(found),
    }
}

/// Parses `Transition` or `NoncurrentVersionTransition`.
fn transition(parser: &mut PullParser<'_>, element: &str) -> Result<Transition, S3Error> {
    let (mut after, mut keep, mut storage_class) = (None, None, None);
    parser.children(|parser, name| {
        let text = parser.text()?;
        match name {
            "Days" | "NoncurrentDays" => once(&mut after, Expiration::Days(number(&text)?)),
            "Date" => once(&mut after, Expiration::Date(midnight(&text)?)),
            "NewerNoncurrentVersions" => once(&mut keep, number(&text)?),
            "StorageClass" if text.len() <= CLASS_BYTES_MAX => once(&mut storage_class, text),
            _ => Err(malformed()),
        }
    })?;
    Ok(Transition {
        noncurrent: element != "Transition",
        after,
        keep,
        storage_class: storage_class.ok_or_else(malformed)?,
    })
}

fn noncurrent(parser: &mut PullParser<'_>) -> Result<NoncurrentExpiration, S3Error> {
    let (mut found, mut keep) = (None, None);
    parser.children(|parser, name| {
        let text = parser.text()?;
        match name {
            "NoncurrentDays" => once(&mut found, days(&text, "NoncurrentVersionExpiration")?),
            "NewerNoncurrentVersions" => once(&mut keep, number::<u32>(&text)?),
            _ => Err(malformed()),
        }
    })?;
    // AWS allows at most 100, but MinIO has no limit.
    if keep == Some(0) {
        let message = "'NewerNoncurrentVersions' for NoncurrentVersionExpiration action must be a positive integer";
        return Err(S3Error::with(ErrorCode::InvalidArgument, message));
    }
    let message = "NoncurrentVersionExpiration needs NoncurrentDays, which must be at least 1";
    let days = found.ok_or_else(|| S3Error::with(ErrorCode::MalformedXML, message))?;
    Ok(NoncurrentExpiration { days, keep })
}

fn abort(parser: &mut PullParser<'_>) -> Result<u32, S3Error> {
    let mut found = None;
    parser.children(|parser, name| match name {
        "DaysAfterInitiation" => once(
            &mut found,
            days(&parser.text()?, "AbortIncompleteMultipartUpload")?,
        ),
        _ => Err(malformed()),
    })?;
    found.ok_or_else(malformed)
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, S3Error> {
    text.trim().parse().map_err(|_| malformed())
}

fn days(text: &str, action: &str) -> Result<u32, S3Error> {
    match text.trim().parse::<u32>() {
        Ok(days) if (1..=i32::MAX as u32).contains(&days) => Ok(days),
        _ => {
            let message = format!("'Days' for {action} action must be a positive integer");
            Err(S3Error::with(ErrorCode::InvalidArgument, message))
        }
    }
}

/// Parses an ISO 8601 date, or a time that must be midnight; returns milliseconds since 1970.
fn midnight(text: &str) -> Result<u64, S3Error> {
    match parse_date_or_time(text.trim()).ok_or_else(malformed)? {
        seconds if seconds.is_multiple_of(DAY_S) => Ok(seconds * 1000),
        _ => Err(S3Error::with(
            ErrorCode::InvalidArgument,
            "'Date' must be at midnight GMT",
        )),
    }
}

/// Writes the document.
pub fn lifecycle_to_xml(lifecycle: &Lifecycle) -> String {
    let mut document = Document::new("LifecycleConfiguration");
    for rule in &lifecycle.rules {
        document.open("Rule");
        document.text("ID", &rule.id);
        write_filter(&mut document, &rule.filter);
        let status = if rule.enabled { "Enabled" } else { "Disabled" };
        document.text("Status", status);
        if let Some(expiration) = rule.expiration {
            document.open("Expiration");
            match expiration {
                Expiration::Days(days) => document.number("Days", u64::from(days)),
                Expiration::Date(ms) => document.text("Date", &iso8601(ms)),
                Expiration::DeleteMarker => document.boolean("ExpiredObjectDeleteMarker", true),
            }
            document.close();
        }
        for transition in &rule.transitions {
            write_transition(&mut document, transition);
        }
        if let Some(noncurrent) = rule.noncurrent {
            document.open("NoncurrentVersionExpiration");
            document.number("NoncurrentDays", u64::from(noncurrent.days));
            if let Some(keep) = noncurrent.keep {
                document.number("NewerNoncurrentVersions", u64::from(keep));
            }
            document.close();
        }
        if let Some(days) = rule.abort_uploads_days {
            document.open("AbortIncompleteMultipartUpload");
            document.number("DaysAfterInitiation", u64::from(days));
            document.close();
        }
        document.close();
    }
    document.finish()
}

fn write_transition(document: &mut Document, transition: &Transition) {
    let (element, days_element) = match transition.noncurrent {
        true => ("NoncurrentVersionTransition", "NoncurrentDays"),
        false => ("Transition", "Days"),
    };
    document.open(element);
    match transition.after {
        Some(Expiration::Days(days)) => document.number(days_element, u64::from(days)),
        Some(Expiration::Date(ms)) => document.text("Date", &iso8601(ms)),
        Some(Expiration::DeleteMarker) | None => {}
    }
    if let Some(keep) = transition.keep {
        document.number("NewerNoncurrentVersions", u64::from(keep));
    }
    document.text("StorageClass", &transition.storage_class);
    document.close();
}

fn write_filter(document: &mut Document, filter: &LifecycleFilter) {
    let inner = match filter.form {
        FilterForm::Rule => return document.text("Prefix", &filter.prefix),
        FilterForm::Empty | FilterForm::One => false,
        FilterForm::And => true,
    };
    document.open("Filter");
    if inner {
        document.open("And");
    }
    let other = !filter.tags.is_empty()
        || filter.larger_than.is_some()
        || filter.smaller_than.is_some()
        || filter.form == FilterForm::Empty;
    if !filter.prefix.is_empty() || !other {
        document.text("Prefix", &filter.prefix);
    }
    for (key, value) in &filter.tags {
        document.open("Tag");
        document.text("Key", key);
        document.text("Value", value);
        document.close();
    }
    if let Some(bytes) = filter.larger_than {
        document.number("ObjectSizeGreaterThan", bytes);
    }
    if let Some(bytes) = filter.smaller_than {
        document.number("ObjectSizeLessThan", bytes);
    }
    if inner {
        document.close();
    }
    document.close();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use proptest::prelude::*;

    fn parse(rules: &str) -> Result<Lifecycle, S3Error> {
        let text = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
        parse_lifecycle(text.as_bytes())
    }

    fn one(rest: &str) -> String {
        format!("<Rule><Status>Enabled</Status>{rest}</Rule>")
    }

    const ALL: &str = "<Rule><ID>all</ID><Filter><And><Prefix>a/</Prefix><Tag><Key>k</Key><Value>v</Value></Tag>\
        <ObjectSizeGreaterThan>5</ObjectSizeGreaterThan><ObjectSizeLessThan>50</ObjectSizeLessThan></And></Filter>\
        <Status>Enabled</Status><Expiration><Days>3</Days></Expiration><NoncurrentVersionExpiration>\
        <NoncurrentDays>2</NoncurrentDays><NewerNoncurrentVersions>4</NewerNoncurrentVersions></NoncurrentVersionExpiration></Rule>";

    #[test]
    fn every_rule_round_trips() {
        let forms = [
            ALL,
            "<Rule><ID>a</ID><Prefix>p</Prefix><Status>Disabled</Status><Expiration><Date>2030-01-01T00:00:00.000Z</Date></Expiration></Rule>",
            "<Rule><ID>b</ID><Filter></Filter><Status>Enabled</Status><AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule>",
            "<Rule><ID>c</ID><Filter><Prefix></Prefix></Filter><Status>Enabled</Status><Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration></Rule>",
            "<Rule><ID>d</ID><Filter><Tag><Key>k</Key><Value></Value></Tag></Filter><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>",
            "<Rule><ID>f</ID><Filter><Prefix>a</Prefix></Filter><Status>Disabled</Status><Transition><Days>30</Days><StorageClass>GLACIER</StorageClass></Transition><NoncurrentVersionTransition><NoncurrentDays>3</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions><StorageClass>STANDARD_IA</StorageClass></NoncurrentVersionTransition></Rule>",
            "<Rule><ID>e</ID><Filter><ObjectSizeGreaterThan>0</ObjectSizeGreaterThan></Filter><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>",
        ];
        for form in forms {
            let xml = lifecycle_to_xml(&parse(form).unwrap());
            assert!(xml.contains(form), "{form}\n{xml}");
        }
        let both =
            parse(&(one("<Filter/><Expiration><Days>1</Days></Expiration>").repeat(2))).unwrap();
        let names: Vec<&str> = both.rules.iter().map(|rule| rule.id.as_str()).collect();
        assert_eq!(names, ["rule-1", "rule-2"]);
    }

    #[test]
    fn invalid_rules_are_refused() {
        let check = |rule: &str, code: ErrorCode| {
            let error = parse(rule).unwrap_err();
            assert_eq!(error.code, code, "{rule}: {error}");
        };
        use ErrorCode as E;
        check("", E::MalformedXML);
        check("<Rule/>", E::MalformedXML);
        let days = "<Expiration><Days>1</Days></Expiration>";
        check(&one(days), E::MalformedXML);
        check(&one("<Filter/>"), E::InvalidRequest);
        check(&one(&format!("<Prefix/><Filter/>{days}")), E::MalformedXML);
        check(
            &one("<Filter/><Expiration><Days>0</Days></Expiration>"),
            E::InvalidArgument,
        );
        check(
            &one("<Filter/><Expiration><Date>2030-01-01T01:00:00Z</Date></Expiration>"),
            E::InvalidArgument,
        );
        check(
            &one("<Filter/><Expiration><Days>1</Days><Date>2030-01-01</Date></Expiration>"),
            E::MalformedXML,
        );
        check(
            &one("<Filter/><Transition><Days>1</Days></Transition>"),
            E::MalformedXML,
        );
        check(
            &one(
                "<Filter/><Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>",
            ),
            E::NotImplemented,
        );
        check(&one("<Filter/><Expiration/>"), E::MalformedXML);
        let marker = "<ExpiredObjectDeleteMarker>false</ExpiredObjectDeleteMarker>";
        check(
            &one(&format!("<Filter/><Expiration>{marker}</Expiration>")),
            E::InvalidRequest,
        );
        parse(&one(&format!(
            "<Filter/><Expiration><Days>1</Days>{marker}</Expiration>"
        )))
        .unwrap();
        check(
            &one(&format!(
                "<Filter><Prefix>a</Prefix><Prefix>b</Prefix></Filter>{days}"
            )),
            E::MalformedXML,
        );
        check(
            &one(&format!(
                "<Filter><Prefix>a</Prefix><ObjectSizeLessThan>4</ObjectSizeLessThan></Filter>{days}"
            )),
            E::MalformedXML,
        );
        check(
            &one(&format!(
                "<Filter><And><ObjectSizeLessThan>4</ObjectSizeLessThan><ObjectSizeGreaterThan>4</ObjectSizeGreaterThan></And></Filter>{days}"
            )),
            E::InvalidRequest,
        );
        let tagged = "<Filter><Tag><Key>a</Key><Value>b</Value></Tag></Filter>";
        check(
            &one(&format!(
                "{tagged}<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
            )),
            E::InvalidRequest,
        );
        check(
            &one(&format!(
                "{tagged}<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
            )),
            E::InvalidRequest,
        );
        check(
            &one(
                "<Filter/><NoncurrentVersionExpiration><NewerNoncurrentVersions>1</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
            ),
            E::MalformedXML,
        );
        let named = format!("<Rule><ID>x</ID><Status>Enabled</Status><Filter/>{days}</Rule>");
        check(&named.repeat(2), E::InvalidArgument);
    }

    proptest! {
        #[test]
        fn no_document_makes_the_reader_panic(text in any::<String>()) {
            let _ = (parse(&text), parse(&one(&text)));
        }
    }
}
