//! The `Condition` element of a statement: operators and keys, and their evaluation.
//!
//! Source:
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_elements_condition_operators.html>

use super::pattern::{
    Pattern, has_unclosed_variable, next_variable, strip_matching_prefix, variables,
};
use super::{Context, USER_ARN, malformed};
use crate::dates::parse_date_or_time;
use crate::error::S3Error;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use std::net::IpAddr;

/// The condition keys that a policy may contain, in lower case; those ending in `/` are followed by
/// a tag key.
const KEYS: &[&str] = &[
    "aws:currenttime",
    "aws:epochtime",
    "aws:principalarn",
    "aws:principaltype",
    "aws:referer",
    "aws:requestedregion",
    "aws:securetransport",
    "aws:sourceaccount", // this key and the next are service-only; access log policies use them
    "aws:sourcearn",
    "aws:sourceip",
    "aws:useragent",
    "aws:userid",
    "aws:username",
    "s3:authtype",
    "s3:delimiter",
    "s3:existingobjecttag/",
    "s3:if-match",
    "s3:if-none-match",
    "s3:locationconstraint",
    "s3:max-keys",
    "s3:object-lock-legal-hold",
    "s3:object-lock-mode",
    "s3:object-lock-remaining-retention-days",
    "s3:object-lock-retain-until-date",
    "s3:prefix",
    "s3:requestobjecttag/",
    "s3:requestobjecttagkeys",
    "s3:signatureage",
    "s3:signatureversion",
    "s3:tlsversion",
    "s3:versionid",
    "s3:x-amz-acl",
    "s3:x-amz-content-sha256",
    "s3:x-amz-copy-source",
    "s3:x-amz-grant-full-control",
    "s3:x-amz-grant-read",
    "s3:x-amz-grant-read-acp",
    "s3:x-amz-grant-write",
    "s3:x-amz-grant-write-acp",
    "s3:x-amz-metadata-directive",
    "s3:x-amz-object-ownership",
    "s3:x-amz-server-side-encryption",
    "s3:x-amz-server-side-encryption-aws-kms-key-id",
    "s3:x-amz-server-side-encryption-customer-algorithm",
    "s3:x-amz-storage-class",
    "s3:x-amz-website-redirect-location",
];

/// The prefix of condition keys that need the object's tags.
pub const EXISTING_TAG: &str = "s3:existingobjecttag/";

/// One line of a `Condition`: an operator, a key, and the values to compare with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Condition {
    test: Operator,
    /// `Not…`: the condition holds if the test fails.
    negated: bool,
    /// `…IfExists`: the condition holds if the request lacks the key.
    if_exists: bool,
    set: Quantifier,
    /// In lower case, except for a tag's key.
    pub(super) key: String,
    values: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quantifier {
    /// The key has one value.
    One,
    ForAll,
    ForAny,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equals,
    EqualsIgnoreCase,
    Like,
    Number(Comparison),
    Date(Comparison),
    Bool,
    Binary,
    Ip,
    Null,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    fn holds<T: PartialOrd>(self, left: T, right: T) -> bool {
        match self {
            Self::Equal => left == right,
            Self::Less => left < right,
            Self::LessOrEqual => left <= right,
            Self::Greater => left > right,
            Self::GreaterOrEqual => left >= right,
        }
    }
}

/// Parses an operator name into its comparison and a negation flag.
fn operator(name: &str) -> Option<(Operator, bool)> {
    use Comparison as C;
    Some(match name {
        "StringEquals" => (Operator::Equals, false),
        "StringNotEquals" => (Operator::Equals, true),
        "StringEqualsIgnoreCase" => (Operator::EqualsIgnoreCase, false),
        "StringNotEqualsIgnoreCase" => (Operator::EqualsIgnoreCase, true),
        // Both ARN operators accept wildcards.
        "StringLike" | "ArnLike" | "ArnEquals" => (Operator::Like, false),
        "StringNotLike" | "ArnNotLike" | "ArnNotEquals" => (Operator::Like, true),
        "NumericEquals" => (Operator::Number(C::Equal), false),
        "NumericNotEquals" => (Operator::Number(C::Equal), true),
        "NumericLessThan" => (Operator::Number(C::Less), false),
        "NumericLessThanEquals" => (Operator::Number(C::LessOrEqual), false),
        "NumericGreaterThan" => (Operator::Number(C::Greater), false),
        "NumericGreaterThanEquals" => (Operator::Number(C::GreaterOrEqual), false),
        "DateEquals" => (Operator::Date(C::Equal), false),
        "DateNotEquals" => (Operator::Date(C::Equal), true),
        "DateLessThan" => (Operator::Date(C::Less), false),
        "DateLessThanEquals" => (Operator::Date(C::LessOrEqual), false),
        "DateGreaterThan" => (Operator::Date(C::Greater), false),
        "DateGreaterThanEquals" => (Operator::Date(C::GreaterOrEqual), false),
        "Bool" => (Operator::Bool, false),
        "BinaryEquals" => (Operator::Binary, false),
        "IpAddress" => (Operator::Ip, false),
        "NotIpAddress" => (Operator::Ip, true),
        "Null" => (Operator::Null, false),
        _ => return None,
    })
}

impl Condition {
    /// Reads a whole `Condition` element.
    pub(super) fn parse_all(element: &Value) -> Result<Vec<Self>, S3Error> {
        let operators = element
            .as_object()
            .ok_or_else(|| malformed("Condition must be an object"))?;
        let mut conditions = Vec::new();
        for (operator, keys) in operators {
            let keys = keys
                .as_object()
                .ok_or_else(|| malformed("The value of a condition operator must be an object"))?;
            for (key, values) in keys {
                conditions.push(Self::parse(operator, key, values)?);
            }
        }
        Ok(conditions)
    }

    fn parse(written: &str, key: &str, values: &Value) -> Result<Self, S3Error> {
        let (set, name) = match written.split_once(':') {
            None => (Quantifier::One, written),
            Some(("ForAllValues", name)) => (Quantifier::ForAll, name),
            Some(("ForAnyValue", name)) => (Quantifier::ForAny, name),
            Some(_) => return Err(invalid_operator(written)),
        };
        let (name, if_exists) = match name.strip_suffix("IfExists") {
            Some("Null") => return Err(invalid_operator(written)),
            Some(name) => (name, true),
            None => (name, false),
        };
        let (test, negated) = operator(name).ok_or_else(|| invalid_operator(written))?;
        let condition = Self {
            test,
            negated,
            if_exists,
            set,
            key: known_key(key)?,
            values: strings(values)?,
        };
        condition.check()?;
        Ok(condition)
    }

    /// Refuses values that the operator could never match.
    fn check(&self) -> Result<(), S3Error> {
        for value in &self.values {
            let names = variables(value);
            for name in &names {
                check_variable(name)?;
            }
            let is_valid = match self.test {
                Operator::Number(_) => number(value).is_some(),
                Operator::Date(_) => date(value).is_some(),
                Operator::Bool | Operator::Null => boolean(value).is_some(),
                Operator::Binary => BASE64_STANDARD.decode(value).is_ok(),
                Operator::Ip => Cidr::parse(value).is_some(),
                Operator::Equals | Operator::EqualsIgnoreCase | Operator::Like => true,
            };
            if !is_valid && names.is_empty() {
                return Err(malformed(format!("Invalid value in a condition: {value}")));
            }
        }
        Ok(())
    }

    /// Returns the reason if the comparison can never succeed.
    pub(super) fn lint(&self) -> Option<String> {
        if self.values.is_empty() {
            return Some("the list of values is empty".into());
        }
        let key = self.key.as_str();
        let is_tag = key.contains('/');
        let fits = match self.test {
            Operator::Ip => key == "aws:sourceip",
            Operator::Bool => key == "aws:securetransport",
            Operator::Date(_) => key.ends_with("time") || key == "s3:object-lock-retain-until-date",
            Operator::Number(_) => [
                "aws:epochtime",
                "s3:max-keys",
                "s3:object-lock-remaining-retention-days",
                "s3:signatureage",
                "s3:tlsversion",
            ]
            .contains(&key),
            _ => true,
        };
        if !fits && !is_tag {
            return Some("the operator does not match the type of this key".into());
        }
        let is_text = matches!(self.test, Operator::Equals | Operator::Like);
        self.values.iter().find_map(|value| {
            let why = match key {
                _ if has_unclosed_variable(value) => "has a variable without its closing }",
                "aws:sourceip" if is_text && value.contains('/') => {
                    "is a CIDR range, which needs IpAddress or NotIpAddress"
                }
                "aws:principalarn"
                    if is_text && strip_matching_prefix(value, USER_ARN).is_none() =>
                {
                    "matches no key: write arn:aws:iam:::user/NAME, without an account"
                }
                _ => return None,
            };
            Some(format!("{value:?} {why}"))
        })
    }

    /// Whether the condition holds for a request.
    pub(super) fn holds(&self, context: &dyn Context) -> bool {
        let found = context.values(&self.key);
        if self.test == Operator::Null {
            let absent = found.is_empty();
            return self
                .values
                .iter()
                .any(|value| boolean(value) == Some(absent));
        }
        if found.is_empty() {
            return match self.set {
                Quantifier::ForAll => true,
                Quantifier::ForAny => self.if_exists,
                Quantifier::One => self.if_exists || self.negated,
            };
        }
        let one = |value: &String| {
            let any = self
                .values
                .iter()
                .any(|expected| self.compare(expected, value, context));
            any != self.negated
        };
        match self.set {
            Quantifier::One | Quantifier::ForAll => found.iter().all(one),
            Quantifier::ForAny => found.iter().any(one),
        }
    }

    fn compare(&self, expected: &str, found: &str, context: &dyn Context) -> bool {
        let replaced = || with_variables(expected, context);
        let test = || match self.test {
            Operator::Equals => Some(replaced()? == found),
            Operator::EqualsIgnoreCase => Some(replaced()?.to_lowercase() == found.to_lowercase()),
            Operator::Like => {
                let pattern = Pattern::with_variables(expected, |name| single(context, name))?;
                Some(pattern.matches(found))
            }
            Operator::Number(comparison) => {
                Some(comparison.holds(number(found)?, number(&replaced()?)?))
            }
            Operator::Date(comparison) => Some(comparison.holds(date(found)?, date(&replaced()?)?)),
            Operator::Bool => Some(boolean(&replaced()?)? == boolean(found)?),
            Operator::Binary => Some(
                BASE64_STANDARD.decode(replaced()?).ok()? == BASE64_STANDARD.decode(found).ok()?,
            ),
            Operator::Ip => Some(Cidr::parse(&replaced()?)?.contains(found.parse().ok()?)),
            Operator::Null => None,
        };
        test().unwrap_or(false)
    }

    /// Whether the condition restricts a public statement to known callers, by AWS's definition of
    /// a public policy: it allows only narrow CIDR ranges, or only literal caller identities.
    pub(super) fn is_restricting(&self) -> bool {
        if self.negated || self.if_exists || self.set == Quantifier::ForAll {
            return false;
        }
        let fixed = |value: &String| variables(value).is_empty() && !value.contains(['*', '?']);
        match (self.key.as_str(), self.test) {
            ("aws:sourceip", Operator::Ip) => self
                .values
                .iter()
                .all(|value| Cidr::parse(value).is_some_and(|network| !network.is_wide())),
            (
                "aws:principalarn" | "aws:userid" | "aws:username",
                Operator::Equals | Operator::EqualsIgnoreCase | Operator::Like,
            ) => self.values.iter().all(fixed),
            _ => false,
        }
    }
}

/// A condition key in its normal form, or an error for unknown keys.
fn known_key(key: &str) -> Result<String, S3Error> {
    let lower = key.to_ascii_lowercase();
    let known = match lower.split_once('/') {
        None => KEYS.contains(&lower.as_str()).then(|| lower.clone()),
        Some((start, tag)) => {
            let start = format!("{start}/");
            let tag = key.get(key.len() - tag.len()..).unwrap_or_default();
            (KEYS.contains(&start.as_str()) && !tag.is_empty()).then(|| format!("{start}{tag}"))
        }
    };
    known.ok_or_else(|| malformed(format!("Policy has an invalid condition key: {key}")))
}

/// Checks that `name` is a known policy variable.
pub(super) fn check_variable(name: &str) -> Result<(), S3Error> {
    match name {
        "*" | "?" | "$" => Ok(()),
        name => known_key(name).map(drop),
    }
}

/// The value of a condition key; `None` unless it has exactly one value.
pub(super) fn single(context: &dyn Context, name: &str) -> Option<String> {
    let mut values = context.values(&known_key(name).ok()?);
    if values.len() == 1 {
        values.pop()
    } else {
        None
    }
}

/// Replaces the variables in `text` by their values.
fn with_variables(text: &str, context: &dyn Context) -> Option<String> {
    let (mut out, mut rest) = (String::new(), text);
    while let Some((before, name, after)) = next_variable(rest) {
        out.push_str(before);
        match name {
            "*" | "?" | "$" => out.push_str(name),
            name => out.push_str(&single(context, name)?),
        }
        rest = after;
    }
    out.push_str(rest);
    Some(out)
}

fn invalid_operator(name: &str) -> S3Error {
    malformed(format!("Invalid Condition type : {name}"))
}

/// A string, number or boolean, or a list of them.
fn strings(value: &Value) -> Result<Vec<String>, S3Error> {
    let one = |value: &Value| match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Bool(value) => Ok(value.to_string()),
        _ => Err(malformed("A condition's values must be strings")),
    };
    match value {
        Value::Array(list) => list.iter().map(one).collect(),
        single => Ok(vec![one(single)?]),
    }
}

fn number(text: &str) -> Option<f64> {
    text.trim()
        .parse()
        .ok()
        .filter(|number: &f64| number.is_finite())
}

/// Seconds since 1970 from an ISO 8601 time or date, or from a number of seconds.
fn date(text: &str) -> Option<u64> {
    text.parse().ok().or_else(|| parse_date_or_time(text))
}

fn boolean(text: &str) -> Option<bool> {
    if text.eq_ignore_ascii_case("true") {
        Some(true)
    } else if text.eq_ignore_ascii_case("false") {
        Some(false)
    } else {
        None
    }
}

/// A network in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cidr {
    /// The address; IPv4 in its mapped form.
    address: u128,
    /// The prefix length out of 128 bits.
    prefix: u32,
    v4: bool,
}

impl Cidr {
    fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix.parse::<u32>().ok()?)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().ok()?;
        let (v4, bits) = (address.is_ipv4(), if address.is_ipv4() { 32 } else { 128 });
        let prefix = prefix.unwrap_or(bits);
        if prefix > bits {
            return None;
        }
        Some(Self {
            address: mapped(address),
            prefix: prefix + 128 - bits,
            v4,
        })
    }

    fn contains(self, address: IpAddr) -> bool {
        let mask = match self.prefix {
            0 => 0,
            prefix => u128::MAX << (128 - prefix),
        };
        mapped(address) & mask == self.address & mask
    }

    /// Whether the prefix is shorter than /8 for IPv4 or /32 for IPv6, which AWS treats as public.
    fn is_wide(self) -> bool {
        self.prefix < if self.v4 { 96 + 8 } else { 32 }
    }
}

fn mapped(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}
