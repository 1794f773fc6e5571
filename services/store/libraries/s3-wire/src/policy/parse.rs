//! Parses policies from JSON.
//!
//! Source: <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_grammar.html>

use super::actions::{ACTIONS, ResourceType};
use super::conditions::{Condition, check_variable};
use super::pattern::{matches, matches_ignoring_case, variables};
use super::{
    ARN, Matcher, POLICY_BYTES_MAX, Policy, PolicyOwner, Principals, Statement, malformed,
};
use crate::error::S3Error;
use serde_json::{Map, Value};

/// The service that writes access logs.
const LOG_DELIVERY: &str = "logging.s3.amazonaws.com";

impl Policy {
    /// Parses a stored document. Use [`Policy::parse_new`] for a newly uploaded one.
    ///
    /// # Errors
    /// `MalformedPolicy` with the reason, mostly with AWS's message.
    pub fn parse(document: &[u8], owner: PolicyOwner<'_>) -> Result<Self, S3Error> {
        if document.len() > POLICY_BYTES_MAX {
            let bytes = document.len();
            return Err(malformed(format!(
                "The policy has {bytes} bytes; at most {POLICY_BYTES_MAX} are allowed"
            )));
        }
        let value: Value = serde_json::from_slice(document)
            .map_err(|error| malformed(format!("This policy contains invalid Json: {error}")))?;
        let Value::Object(policy) = value else {
            return Err(malformed(
                "Policies must be valid JSON and the first byte must be '{'",
            ));
        };
        check_fields(&policy, &["Version", "Id", "Statement"])?;
        match policy.get("Version").map(|version| version.as_str()) {
            None | Some(Some("2012-10-17" | "2008-10-17")) => {}
            Some(_) => return Err(malformed("The policy must contain a valid version string")),
        }
        if policy.get("Id").is_some_and(|id| !id.is_string()) {
            return Err(malformed("Id must be a string"));
        }
        let written = match policy.get("Statement") {
            Some(Value::Array(list)) if !list.is_empty() => list.as_slice(),
            Some(one @ Value::Object(_)) => std::slice::from_ref(one),
            _ => return Err(malformed("Missing required field Statement")),
        };
        let statements: Result<Vec<_>, _> =
            written.iter().map(|one| statement(one, owner)).collect();
        Ok(Self {
            statements: statements?,
        })
    }
}

fn statement(value: &Value, owner: PolicyOwner<'_>) -> Result<Statement, S3Error> {
    let fields = value
        .as_object()
        .ok_or_else(|| malformed("A statement must be an object"))?;
    check_fields(
        fields,
        &[
            "Sid",
            "Effect",
            "Principal",
            "NotPrincipal",
            "Action",
            "NotAction",
            "Resource",
            "NotResource",
            "Condition",
        ],
    )?;
    if fields.get("Sid").is_some_and(|sid| !sid.is_string()) {
        return Err(malformed("Sid must be a string"));
    }
    let allow = match fields.get("Effect").and_then(Value::as_str) {
        Some("Allow") => true,
        Some("Deny") => false,
        Some(other) => return Err(malformed(format!("Invalid effect: {other}"))),
        None => return Err(malformed("Missing required field Effect")),
    };
    let actions = matcher(fields, "Action", "NotAction")?;
    let resources = matcher(fields, "Resource", "NotResource")?;
    check_actions(&actions, owner)?;
    check_resources(&resources, owner)?;
    if !actions.negated && !resources.negated {
        check_pairs(&actions, &resources)?;
    }
    let conditions = match fields.get("Condition") {
        Some(element) => Condition::parse_all(element)?,
        None => Vec::new(),
    };
    Ok(Statement {
        allow,
        principals: principals(fields, allow, owner)?,
        actions,
        resources,
        conditions,
    })
}

fn check_fields(fields: &Map<String, Value>, known: &[&str]) -> Result<(), S3Error> {
    match fields.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(malformed(format!("Unknown field {name}"))),
        None => Ok(()),
    }
}

/// Parses the field `plain` or `negated`; exactly one must be present.
fn matcher(
    fields: &Map<String, Value>,
    plain: &'static str,
    negated: &'static str,
) -> Result<Matcher, S3Error> {
    let (name, value, negated) = match (fields.get(plain), fields.get(negated)) {
        (Some(value), None) => (plain, value, false),
        (None, Some(value)) => (negated, value, true),
        (None, None) => return Err(malformed(format!("Missing required field {plain}"))),
        (Some(_), Some(_)) => {
            let message = format!("{plain} and {negated} cannot be used together");
            return Err(malformed(message));
        }
    };
    Ok(Matcher {
        patterns: string_list(value, name)?,
        negated,
    })
}

/// A string or a list of strings, at least one.
pub(super) fn string_list(value: &Value, name: &str) -> Result<Vec<String>, S3Error> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let list: Option<Vec<String>> = match value {
        Value::Array(list) => list.iter().map(text).collect(),
        one => text(one).map(|one| vec![one]),
    };
    list.filter(|list| !list.is_empty())
        .ok_or_else(|| malformed(format!("{name} must be a string or a list of strings")))
}

/// The resource types of the actions that a pattern matches.
pub(super) fn resource_types(pattern: &str) -> impl Iterator<Item = ResourceType> {
    ACTIONS
        .iter()
        .filter(move |(name, _)| matches_ignoring_case(pattern, name))
        .map(|(_, on)| *on)
}

/// Whether an action belongs to another service of AWS (`kms:Decrypt`). Such an action allows
/// nothing here.
pub(super) fn is_foreign(pattern: &str) -> bool {
    let service = pattern.split_once(':').map(|(service, _)| service);
    service.is_some_and(|service| {
        let is_name = service
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-');
        !service.is_empty() && is_name && !service.eq_ignore_ascii_case("s3")
    })
}

fn check_actions(actions: &Matcher, owner: PolicyOwner<'_>) -> Result<(), S3Error> {
    for pattern in &actions.patterns {
        // A key's policy may be copied from AWS IAM, where it covers all services.
        let is_known = match owner {
            PolicyOwner::Key if is_foreign(pattern) => true,
            _ => resource_types(pattern).next().is_some(),
        };
        if !is_known {
            return Err(malformed(format!("Policy has invalid action: {pattern}")));
        }
    }
    Ok(())
}

fn check_resources(resources: &Matcher, owner: PolicyOwner<'_>) -> Result<(), S3Error> {
    for pattern in &resources.patterns {
        let invalid = || malformed(format!("Policy has invalid resource: {pattern}"));
        for name in variables(pattern) {
            check_variable(name)?;
        }
        let is_in_scope = match (pattern.strip_prefix(ARN), owner) {
            (None, PolicyOwner::Key) => pattern == "*" || pattern.starts_with("arn:"),
            (None, PolicyOwner::Bucket(_)) => false,
            (Some(rest), PolicyOwner::Key) => !rest.is_empty(),
            (Some(rest), PolicyOwner::Bucket(bucket)) => {
                let name = rest.split_once('/').map_or(rest, |(name, _)| name);
                // AWS accepts `arn:aws:s3:::bucket*`, too: it matches the bucket and its objects.
                matches(name, bucket)
            }
        };
        if !is_in_scope {
            return Err(invalid());
        }
    }
    Ok(())
}

/// An action that applies to none of the resources is a mistake; AWS refuses it, too.
fn check_pairs(actions: &Matcher, resources: &Matcher) -> Result<(), S3Error> {
    let (mut bucket, mut object, mut service) = (false, false, false);
    for pattern in &resources.patterns {
        match pattern.strip_prefix(ARN) {
            None => (bucket, object, service) = (true, true, true),
            Some(rest) => match rest.split_once('/') {
                Some(_) => object = true,
                None => {
                    bucket = true;
                    object |= rest.contains('*');
                    service |= rest == "*";
                }
            },
        }
    }
    for pattern in actions.patterns.iter().filter(|one| !is_foreign(one)) {
        let applies = |on: ResourceType| match on {
            ResourceType::Service => service,
            ResourceType::Bucket => bucket,
            ResourceType::Object => object,
        };
        if !resource_types(pattern).any(applies) {
            return Err(malformed(
                "Action does not apply to any resource(s) in statement",
            ));
        }
    }
    Ok(())
}

fn principals(
    fields: &Map<String, Value>,
    allow: bool,
    owner: PolicyOwner<'_>,
) -> Result<Principals, S3Error> {
    let (value, negated) = match (fields.get("Principal"), fields.get("NotPrincipal"), owner) {
        (None, None, PolicyOwner::Key) => return Ok(Principals::Everybody),
        (_, _, PolicyOwner::Key) => {
            return Err(malformed(
                "The policy of an access key must not specify a principal",
            ));
        }
        (Some(value), None, _) => (value, false),
        (None, Some(_), _) if allow => {
            return Err(malformed("Allow with NotPrincipal is not allowed"));
        }
        (None, Some(value), _) => (value, true),
        (None, None, _) => return Err(malformed("Missing required field Principal")),
        (Some(_), Some(_), _) => {
            return Err(malformed(
                "Principal and NotPrincipal cannot be used together",
            ));
        }
    };
    let names = match value {
        Value::String(name) if name == "*" => vec!["*".to_owned()],
        Value::Object(kinds) => {
            check_fields(kinds, &["AWS", "Service"]).map_err(|_| {
                malformed("Invalid principal in policy: only AWS and Service are supported")
            })?;
            let services = kinds
                .get("Service")
                .map(|list| string_list(list, "Principal"));
            let services = services.transpose()?.unwrap_or_default();
            check_services(&services, allow)?;
            match kinds.get("AWS") {
                None if !services.is_empty() => return Ok(Principals::Named(Vec::new())),
                list => string_list(list.unwrap_or(&Value::Null), "Principal")?,
            }
        }
        _ => return Err(malformed("Invalid principal in policy")),
    };
    for name in &names {
        let is_key =
            (3..=128).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric());
        if name != "*" && !is_key && user_of_arn(name).is_none() {
            return Err(malformed(format!(
                "Invalid principal in policy: {name} is neither *, an access key nor arn:aws:iam:::user/NAME"
            )));
        }
    }
    let everybody = names.iter().any(|name| name == "*");
    match (everybody, negated) {
        (true, false) => Ok(Principals::Everybody),
        (true, true) => Err(malformed("NotPrincipal * matches no principal")),
        (false, false) => Ok(Principals::Named(names)),
        (false, true) => Ok(Principals::AllExcept(names)),
    }
}

/// Checks the service principals. Only log delivery is supported. Log delivery needs no permission
/// here, because it acts with the rights of the key that enabled logging. So an `Allow` for it has
/// no effect, and a `Deny` is refused.
fn check_services(services: &[String], allow: bool) -> Result<(), S3Error> {
    match services.iter().find(|name| *name != LOG_DELIVERY) {
        Some(name) => Err(malformed(format!(
            "Invalid principal in policy: the service {name} is not supported"
        ))),
        None if !services.is_empty() && !allow => Err(malformed(format!(
            "{LOG_DELIVERY} cannot be denied: turn off logging, or revoke the permissions of the key that turned it on"
        ))),
        None => Ok(()),
    }
}

/// The key's name in `arn:aws:iam::ACCOUNT:user/NAME`. There is only one account, so its number is
/// optional and ignored.
pub(super) fn user_of_arn(arn: &str) -> Option<&str> {
    let rest = arn.strip_prefix("arn:aws:iam::")?;
    let (account, name) = rest.split_once(":user/")?;
    let numeric = account.bytes().all(|byte| byte.is_ascii_digit());
    (numeric && !name.is_empty()).then_some(name)
}
