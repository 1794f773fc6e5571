//! Finds the parts of a valid policy that can never take effect.
//!
//! Earlier releases accepted such policies, and the stored ones must keep working, so the checks
//! here are separate from the parser. An ineffective `Allow` that AWS accepts is accepted here too,
//! because the caller notices it at once.

use super::actions::ResourceType;
use super::parse::{is_foreign, resource_types, user_of_arn};
use super::pattern::{has_unclosed_variable, matches, strip_matching_prefix};
use super::{ARN, Policy, PolicyOwner, Principals, Statement, duplicates, malformed};
use crate::error::S3Error;
use crate::names::check_bucket_name;

/// The number of digits in an AWS account ID.
const ACCOUNT_DIGITS: usize = 12;

impl Policy {
    /// Parses a document that is about to be stored.
    ///
    /// # Errors
    /// As [`Policy::parse`], and `MalformedPolicy` with the location of an element that cannot take
    /// effect.
    pub fn parse_new(document: &[u8], owner: PolicyOwner<'_>) -> Result<Self, S3Error> {
        let policy = Self::parse(document, owner)?;
        duplicates::check(document).map_err(|error| malformed(error.to_string()))?;
        for (number, statement) in (1..).zip(&policy.statements) {
            let checked = statement.check();
            checked.map_err(|why| malformed(format!("Statement {number}, {why}")))?;
        }
        Ok(policy)
    }

    /// The buckets to which the policy restricts access, each with its statement number.
    pub fn restricted_buckets(&self) -> Vec<(usize, &str)> {
        let mut found = Vec::new();
        for (number, statement) in (1..).zip(&self.statements) {
            let patterns = statement.resources.patterns.iter();
            let names = patterns.filter_map(|one| one.strip_prefix(ARN)?.split('/').next());
            let names = names.filter(|name| check_bucket_name(name).is_ok());
            if statement.resources_restrict() {
                found.extend(names.map(|name| (number, name)));
            }
        }
        found
    }
}

impl Statement {
    /// Whether the resource list restricts access, so that a pattern that never matches fails open.
    fn resources_restrict(&self) -> bool {
        self.allow == self.resources.negated
    }

    /// `Err` names the element and the problem.
    fn check(&self) -> Result<(), String> {
        let not = |is_negated: bool| if is_negated { "Not" } else { "" };
        for pattern in &self.resources.patterns {
            if let Some(why) = self.lint_resource(pattern) {
                let not = not(self.resources.negated);
                return Err(format!("{not}Resource {pattern:?}: {why}"));
            }
        }
        for pattern in self.actions.patterns.iter().filter(|_| !self.allow) {
            if let Some(why) = self.lint_denied_action(pattern) {
                let not = not(self.actions.negated);
                return Err(format!("{not}Action {pattern:?}: {why}"));
            }
        }
        if let (Principals::Named(names), false) = (&self.principals, self.allow) {
            for name in names {
                if let Some(why) = lint_denied_principal(name) {
                    return Err(format!("Principal {name:?}: {why}"));
                }
            }
        }
        for condition in &self.conditions {
            if let Some(why) = condition.lint() {
                return Err(format!("Condition on {:?}: {why}", condition.key));
            }
        }
        Ok(())
    }

    fn lint_resource(&self, pattern: &str) -> Option<&'static str> {
        if has_unclosed_variable(pattern) {
            return Some("a variable lacks its closing }");
        }
        if pattern == "*" && self.resources.negated {
            return Some("it excludes every resource");
        }
        let Some(rest) = strip_matching_prefix(pattern, ARN) else {
            let why = "not the ARN of a bucket or an object: write arn:aws:s3:::BUCKET or arn:aws:s3:::BUCKET/KEY";
            return (!self.is_foreign_resource(pattern)).then_some(why);
        };
        let (bucket, key) = rest.split_once('/').unzip();
        let bucket = bucket.unwrap_or(rest);
        if !can_be_bucket(bucket) {
            return Some("no bucket can have this name");
        }
        if key == Some("") && !bucket.contains('*') && self.resources_restrict() {
            return Some("it matches no object: add * for all objects");
        }
        None
    }

    /// Whether `arn` is a legitimate resource outside this store. It either belongs to another AWS
    /// service that one of the statement's actions covers, or is an account-scoped resource (such
    /// as an access point) used only to grant access.
    fn is_foreign_resource(&self, arn: &str) -> bool {
        let fields: Vec<&str> = arn.splitn(6, ':').collect();
        let ["arn", _, service, region, account, resource] = fields.as_slice() else {
            return false;
        };
        if !self.resources_restrict() && !account.is_empty() && !resource.is_empty() {
            return true;
        }
        let mut actions = self.actions.patterns.iter();
        // `arn:aws:s4:::bucket` is a misspelled bucket. Other services name an account or a region.
        let has_any_action = self.actions.negated || actions.clone().any(|action| action == "*");
        let is_intended = actions.any(|action| service_of(action).eq_ignore_ascii_case(service))
            || (has_any_action && !(region.is_empty() && account.is_empty()));
        is_intended && !service.eq_ignore_ascii_case("s3") && !resource.is_empty()
    }

    fn lint_denied_action(&self, action: &str) -> Option<&'static str> {
        if self.actions.negated {
            return (action == "*").then_some("it excludes every action");
        }
        if self.resources.negated {
            return None;
        }
        let mut resources = self.resources.patterns.iter();
        if is_foreign(action) {
            let only_buckets = resources.all(|resource| resource.starts_with(ARN));
            return only_buckets.then_some("not an action of S3");
        }
        if resource_types(action).all(|on| on == ResourceType::Service) {
            let applies = resources.any(|resource| matches(resource, "*"));
            return (!applies).then_some("it needs the Resource \"*\"");
        }
        let applies =
            action == "*" || resources.any(|one| strip_matching_prefix(one, ARN).is_some());
        (!applies).then_some("the statement has no resource of S3")
    }
}

fn service_of(action: &str) -> &str {
    action.split(':').next().unwrap_or_default()
}

/// Whether a pattern can match the name of a bucket.
fn can_be_bucket(pattern: &str) -> bool {
    let literal = pattern.split("${").next().unwrap_or_default();
    // After a `*`, the pattern can describe the key of an object.
    let start = literal.split('*').next().unwrap_or_default();
    let mut example = start.replace('?', "a");
    if start.len() < pattern.len() {
        // The shortest valid name with this prefix.
        while example.len() < 3 || example.ends_with(['.', '-']) {
            example.push('a');
        }
        return check_bucket_name(&example).is_ok() || check_bucket_name(&(example + "a")).is_ok();
    }
    check_bucket_name(&example).is_ok()
}

fn lint_denied_principal(principal: &str) -> Option<&'static str> {
    match user_of_arn(principal) {
        Some(name) if name.contains(['*', '?']) || name.contains("${") => {
            Some("a principal cannot contain wildcards or variables")
        }
        None if principal.len() == ACCOUNT_DIGITS && principal.parse::<u64>().is_ok() => {
            Some("there are no accounts: specify an access key or *")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    /// Asserts that `parse` accepts the policy, and that `parse_new` gives the expected message.
    fn check(document: &str, owner: PolicyOwner<'_>, expected: Option<&str>) {
        Policy::parse(document.as_bytes(), owner).unwrap();
        let error = Policy::parse_new(document.as_bytes(), owner).err();
        let message = error.map(|error| error.message.to_string());
        match (&message, expected) {
            (Some(message), Some(part)) => assert!(message.contains(part), "{document}: {message}"),
            _ => assert_eq!(message.as_deref(), expected, "{document}"),
        }
    }

    fn check_second(fields: &str, expected: Option<&str>) {
        let first = r#"{"Effect":"Allow","Action":"s3:*","Resource":"*"}"#;
        let document = format!(r#"{{"Statement":[{first},{{{fields}}}]}}"#);
        check(&document, PolicyOwner::Key, expected);
    }

    #[test]
    fn resource_that_matches_nothing_is_refused() {
        let deny = |arn: &str| format!(r#""Effect":"Deny","Action":"s3:*","Resource":"{arn}""#);
        for arn in [
            "arn:aws:s3::x/*",
            "arn:aws:s3::::photos/*",
            "arn:aws:S3:::photos/*",
            "arn:aws:s4:::photos/*",
            "arn:aws-cn:s3:::photos/*",
            "arn:aws:s3:us-east-1:123456789012:photos/*",
            "arn:photos",
            "arn:aws:s3:::Photos/*",
            "arn:aws:s3:::my_photos*",
            "arn:aws:s3::: photos",
            "arn:aws:s3:::ab/*",
            "arn:aws:s3:::a..b*",
            "arn:aws:s3:::/*",
            "arn:aws:s3:::photos/",
            "arn:aws:s3:::photos/${aws:username/*",
        ] {
            check_second(&deny(arn), Some(&format!("Statement 2, Resource {arn:?}")));
        }
        for arn in [
            "*",
            "arn:*",
            "arn:aws:s3:*:*:photos/*",
            "arn:aws:s3:::*",
            "arn:aws:s3:::a*",
            "arn:aws:s3:::team-*/Private Files/*",
            "arn:aws:s3:::*.JPG",
            "arn:aws:s3:::ph?tos",
            "arn:aws:s3:::10.0.0.1*",
            "arn:aws:s3:::home-${aws:username}/*",
        ] {
            check_second(&deny(arn), None);
        }
    }

    #[test]
    fn deny_without_effect_is_refused() {
        for (fields, expected) in [
            (
                r#""Action":"s4:GetObject","Resource":"arn:aws:s3:::abc/*""#,
                Some("not an action of S3"),
            ),
            (
                r#""Action":"s3:ListAllMyBuckets","Resource":"arn:aws:s3:::*""#,
                Some("needs the Resource"),
            ),
            (
                r#""Action":["kms:*","s3:*"],"Resource":"arn:aws:kms:eu:1:key/2""#,
                Some("no resource of S3"),
            ),
            (r#""NotAction":"*","Resource":"*""#, Some("NotAction")),
            (r#""Action":"*","NotResource":"*""#, Some("NotResource")),
            (r#""Action":"s3:ListAllMyBuckets","Resource":"*""#, None),
            (
                r#""Action":"kms:Decrypt","Resource":"arn:aws:kms:eu:1:key/2""#,
                None,
            ),
            (
                r#""Action":"*","Resource":"arn:aws:iam::1:role/admin""#,
                None,
            ),
        ] {
            check_second(&format!(r#""Effect":"Deny",{fields}"#), expected);
        }
    }

    #[test]
    fn allow_may_name_resources_in_an_account() {
        for fields in [
            r#""Action":"sts:AssumeRole","Resource":"arn:aws:iam::123456789012:role/x""#,
            r#""Action":"s3:GetObject","Resource":"arn:aws:s3:eu:123456789012:accesspoint/a/*""#,
        ] {
            check_second(&format!(r#""Effect":"Allow",{fields}"#), None);
            check_second(&format!(r#""Effect":"Deny",{fields}"#), Some("not the ARN"));
        }
    }

    #[test]
    fn condition_that_never_matches_is_refused() {
        for (condition, expected) in [
            (r#"{"StringLike":{"s3:prefix":[]}}"#, Some("empty")),
            (
                r#"{"IpAddress":{"aws:Referer":"10.0.0.0/8"}}"#,
                Some("type of this key"),
            ),
            (
                r#"{"Bool":{"s3:object-lock-legal-hold":true}}"#,
                Some("type of this key"),
            ),
            (
                r#"{"StringEquals":{"aws:SourceIp":"10.0.0.0/8"}}"#,
                Some("needs IpAddress"),
            ),
            (
                r#"{"ArnEquals":{"aws:PrincipalArn":"arn:aws:iam::1:user/a"}}"#,
                Some("matches no key"),
            ),
            (
                r#"{"StringLike":{"s3:prefix":"${aws:username/*"}}"#,
                Some("closing"),
            ),
            (
                r#"{"ArnLike":{"aws:PrincipalArn":"arn:aws:iam::*:user/a"}}"#,
                None,
            ),
            (
                r#"{"NumericLessThan":{"s3:ExistingObjectTag/age":3}}"#,
                None,
            ),
            (r#"{"DateLessThan":{"aws:CurrentTime":"2030-01-01"}}"#, None),
            (r#"{"Bool":{"aws:SecureTransport":false}}"#, None),
        ] {
            let fields = r#""Effect":"Deny","Action":"s3:*","Resource":"*""#;
            check_second(&format!(r#"{fields},"Condition":{condition}"#), expected);
        }
    }

    #[test]
    fn duplicate_member_is_refused_at_any_depth() {
        let deny = r#""Effect":"Deny","Action":"s3:*","Resource":"*""#;
        let twice = format!("{{\"Statement\":{{{deny}}},\n\"Statement\":{{{deny}}}}}");
        let place = r#"Duplicate member "Statement" at line 2"#;
        check(&twice, PolicyOwner::Key, Some(place));
        for (more, member) in [
            (r#""\u0045ffect":"Allow""#, "Effect"),
            (r#""Condition":{"Null":{},"Null":{}}"#, "Null"),
            (
                r#""Condition":{"Null":{"s3:prefix":true,"s3:prefix":false}}"#,
                "s3:prefix",
            ),
        ] {
            let message = format!("Duplicate member {member:?}");
            check_second(&format!("{deny},{more}"), Some(&message));
        }
    }

    #[test]
    fn deny_for_a_principal_that_can_never_match_is_refused() {
        for (principal, expected) in [
            ("arn:aws:iam:::user/*", Some("wildcards")),
            ("123456789012", Some("no accounts")),
            ("arn:aws:iam::123456789012:user/app", None),
        ] {
            let document = json!({"Statement": {
                "Effect": "Deny", "Principal": {"AWS": principal}, "Action": "s3:*",
                "Resource": "arn:aws:s3:::photos/*",
            }});
            check(
                &document.to_string(),
                PolicyOwner::Bucket("photos"),
                expected,
            );
        }
    }

    proptest! {
        #[test]
        fn resource_that_matches_an_object_is_accepted(
            pattern in "(arn:aws:s3:::|arn:\\*|arn:aws:s3:\\?)[ab*?./:ü-]{0,7}",
            object in "[ab]{3}/[ab]{1,2}",
        ) {
            let document = json!({"Statement": {"Effect": "Deny", "Action": "s3:*", "Resource": pattern}});
            let parsed = Policy::parse_new(document.to_string().as_bytes(), PolicyOwner::Key);
            let arn = format!("{ARN}{object}");
            prop_assert!(parsed.is_ok() || !matches(&pattern, &arn));
        }

        #[test]
        fn duplicate_check_accepts_only_valid_json(bytes in "[\\[\\]{}\",:a1 ]{0,30}") {
            let is_json = serde_json::from_str::<serde_json::Value>(&bytes).is_ok();
            prop_assert!(duplicates::check(bytes.as_bytes()).is_err() || is_json);
        }
    }
}
