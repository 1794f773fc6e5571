//! Policies: JSON documents of buckets and access keys that allow or deny actions on objects.
//!
//! Pure: parses a document into a [`Policy`], which turns an [`AccessRequest`] into a [`Verdict`].
//! The caller combines the verdicts with the rights of the access key. The parser rejects
//! unsupported elements on upload, so that no part of a stored policy is silently ignored.
//! [`Policy::parse_new`] also refuses ineffective statements that earlier releases accepted.
//!
//! Source:
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_evaluation-logic.html>

mod actions;
mod conditions;
mod duplicates;
mod lints;
mod parse;
mod pattern;
mod renaming;
mod session;
#[cfg(test)]
mod tests;

pub use actions::{ResourceType, action, implemented_actions};
pub use conditions::EXISTING_TAG;
pub use pattern::matches;
pub use renaming::{rename_bucket, rename_users};
pub(crate) use session::parse_session_policy;

use crate::error::{ErrorCode, S3Error};
use conditions::Condition;
use pattern::Pattern;

/// The maximum size in bytes of a document (S3).
pub const POLICY_BYTES_MAX: usize = 20 * 1024;

/// The condition keys that [`Principal::value`] resolves.
pub const CALLER_KEYS: [&str; 4] = [
    "aws:username",
    "aws:userid",
    "aws:principalarn",
    "aws:principaltype",
];

/// The prefix of every resource.
const ARN: &str = "arn:aws:s3:::";

/// The prefix of the ARN of every access key.
const USER_ARN: &str = "arn:aws:iam:::user/";

/// The `Sid` of [`public_read_statement`].
pub const PUBLIC_READ_SID: &str = "TrousseauPublicWebsite";

/// The statement of `trousseau bucket public`, which lets everybody read a bucket's objects.
pub fn public_read_statement(bucket: &str) -> serde_json::Value {
    serde_json::json!({
        "Sid": PUBLIC_READ_SID, "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
        "Resource": format!("{ARN}{bucket}/*"),
    })
}

/// The owner of a policy, which determines the allowed elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyOwner<'a> {
    /// A policy of this bucket: every statement has principals, and all resources are in this
    /// bucket.
    Bucket(&'a str),
    /// A policy of an access key: no statement has principals.
    Key,
}

/// A parsed policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    statements: Vec<Statement>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Statement {
    allow: bool,
    principals: Principals,
    actions: Matcher,
    resources: Matcher,
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Principals {
    Everybody,
    /// As written: access keys, or ARNs with the keys' names.
    Named(Vec<String>),
    /// `NotPrincipal`.
    AllExcept(Vec<String>),
}

/// `Action` and `Resource`, or `NotAction` and `NotResource`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Matcher {
    patterns: Vec<String>,
    negated: bool,
}

/// The caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Principal<'a> {
    /// The access key ID, as in a signature.
    pub access_key: &'a str,
    /// The access key's name.
    pub name: &'a str,
}

/// The request's values for condition keys.
pub trait Context {
    /// The values of a condition key, which is in lower case except for a tag's key; empty if the
    /// request has none.
    fn values(&self, key: &str) -> Vec<String>;
}

/// A request to be authorized.
#[derive(Clone, Copy)]
pub struct AccessRequest<'a> {
    /// The caller; `None` for an anonymous request.
    pub principal: Option<Principal<'a>>,
    /// The action as AWS spells it: `s3:GetObject`.
    pub action: &'a str,
    /// Bucket and key; an empty bucket stands for the service.
    pub resource: (&'a str, Option<&'a str>),
    /// Supplies the values of condition keys.
    pub context: &'a dyn Context,
}

/// The result of one policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An explicit deny, which overrides every allow.
    Deny,
    /// A statement allows the request.
    Allow,
    /// No statement matches (an implicit deny).
    ImplicitDeny,
}

/// A statement that applies to a request, or may apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementMatch {
    /// The statement's 1-based position in the policy.
    pub statement: usize,
    /// Whether the effect is `Allow`.
    pub allows: bool,
    /// The keys of its conditions that were not evaluated.
    pub depends_on: Vec<String>,
}

impl Principal<'_> {
    /// The value of a condition key about the caller; `None` for any other key, and for the keys
    /// that an anonymous caller lacks.
    pub fn value(caller: Option<Self>, key: &str) -> Option<String> {
        match key {
            "aws:username" => caller.map(|one| one.name.to_owned()),
            "aws:userid" => Some(caller.map_or("anonymous", |one| one.access_key).to_owned()),
            "aws:principalarn" => caller.map(|one| format!("{USER_ARN}{}", one.name)),
            "aws:principaltype" => Some(caller.map_or("Anonymous", |_| "User").to_owned()),
            _ => None,
        }
    }
}

impl Policy {
    /// A deny-all policy, used as the fallback when a stored policy cannot be parsed.
    pub fn deny_all() -> Self {
        let everything = || Matcher {
            patterns: vec!["*".into()],
            negated: false,
        };
        Self {
            statements: vec![Statement {
                allow: false,
                principals: Principals::Everybody,
                actions: everything(),
                resources: everything(),
                conditions: Vec::new(),
            }],
        }
    }

    /// Evaluates the policy. A matching deny overrides every allow.
    pub fn evaluate(&self, request: &AccessRequest<'_>) -> Verdict {
        let mut verdict = Verdict::ImplicitDeny;
        for statement in &self.statements {
            if verdict == Verdict::Allow && statement.allow {
                continue;
            }
            if statement.applies(request) {
                match statement.allow {
                    true => verdict = Verdict::Allow,
                    false => return Verdict::Deny,
                }
            }
        }
        verdict
    }

    /// The statements that may apply to a caller and an object when there is no actual HTTP
    /// request. Only the conditions about the caller and the object's tags are evaluated.
    pub fn matching_statements(&self, request: &AccessRequest<'_>) -> Vec<StatementMatch> {
        let is_known = |one: &&Condition| {
            CALLER_KEYS.contains(&one.key.as_str()) || one.key.starts_with(EXISTING_TAG)
        };
        let to_match = |(number, statement): (usize, &Statement)| {
            let (known, unknown): (Vec<_>, Vec<_>) =
                statement.conditions.iter().partition(is_known);
            let applies = statement.matches_target(request)
                && known.iter().all(|one| one.holds(request.context));
            applies.then(|| StatementMatch {
                statement: number,
                allows: statement.allow,
                depends_on: unknown.iter().map(|one| one.key.clone()).collect(),
            })
        };
        (1..).zip(&self.statements).filter_map(to_match).collect()
    }

    /// Whether the policy is public by AWS's definition.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.allow
                && !matches!(statement.principals, Principals::Named(_))
                && !statement.conditions.iter().any(Condition::is_restricting)
        })
    }

    /// Whether an `Allow` can apply to callers without a key, if only from some addresses.
    pub fn may_allow_anonymous(&self) -> bool {
        let needs_key = |one: &Condition| one.is_restricting() && one.key != "aws:sourceip";
        self.statements.iter().any(|statement| {
            statement.allow
                && !matches!(statement.principals, Principals::Named(_))
                && !statement.conditions.iter().any(needs_key)
        })
    }

    /// Whether an `Allow` can apply to this bucket or to one of its objects.
    pub fn may_allow_in(&self, bucket: &str) -> bool {
        let start = format!("{ARN}{bucket}");
        let reaches = |pattern: &String| {
            let rest = pattern::strip_matching_prefix(pattern, &start);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '*', '?', '$']))
        };
        let mut allowing = self.statements.iter().filter(|statement| statement.allow);
        allowing.any(|one| one.resources.negated || one.resources.patterns.iter().any(reaches))
    }

    /// Whether evaluation needs the object's tags.
    pub fn needs_object_tags(&self) -> bool {
        let mut conditions = self.statements.iter().flat_map(|one| &one.conditions);
        conditions.any(|condition| condition.key.starts_with(EXISTING_TAG))
    }
}

impl Statement {
    fn applies(&self, request: &AccessRequest<'_>) -> bool {
        let mut conditions = self.conditions.iter();
        self.matches_target(request) && conditions.all(|condition| condition.holds(request.context))
    }

    /// Whether the principal, action and resource match, ignoring conditions.
    fn matches_target(&self, request: &AccessRequest<'_>) -> bool {
        self.principals.include(request.principal)
            && self.matches_action(request.action)
            && self.matches_resource(request)
    }

    fn matches_action(&self, action: &str) -> bool {
        let mut patterns = self.actions.patterns.iter();
        let found = patterns.any(|pattern| pattern::matches_ignoring_case(pattern, action));
        found != self.actions.negated
    }

    fn matches_resource(&self, request: &AccessRequest<'_>) -> bool {
        let arn = match request.resource {
            ("", _) => "*".to_owned(),
            (bucket, None) => format!("{ARN}{bucket}"),
            (bucket, Some(key)) => format!("{ARN}{bucket}/{key}"),
        };
        let mut patterns = self.resources.patterns.iter();
        let found = patterns.any(|pattern| {
            let variable = |name: &str| conditions::single(request.context, name);
            Pattern::with_variables(pattern, variable).is_some_and(|pattern| pattern.matches(&arn))
        });
        found != self.resources.negated
    }
}

impl Principals {
    fn include(&self, caller: Option<Principal<'_>>) -> bool {
        match self {
            Self::Everybody => true,
            Self::Named(names) => {
                caller.is_some_and(|one| names.iter().any(|n| names_caller(n, one)))
            }
            Self::AllExcept(names) => {
                caller.is_none_or(|one| !names.iter().any(|n| names_caller(n, one)))
            }
        }
    }
}

/// Whether a principal in a policy is the caller.
fn names_caller(written: &str, caller: Principal<'_>) -> bool {
    match parse::user_of_arn(written) {
        Some(name) => name == caller.name,
        None => written == caller.access_key,
    }
}

/// Builds a `MalformedPolicy` error.
fn malformed(why: impl Into<String>) -> S3Error {
    S3Error::with(ErrorCode::MalformedPolicy, why)
}
