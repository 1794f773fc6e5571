//! Evaluates search filters (RFC 4511, 4.5.1.7), and finds the users that a filter can match.

use crate::directory::Key;
use crate::entry::{Entry, MEMBER_LISTS, is_one_of};
use crate::name::Name;
use ldap3_proto::LdapFilter;
use ldap3_proto::proto::LdapSubstringFilter;

/// A filter with its attributes and values in lower case.
pub(crate) enum Filter {
    And(Vec<Filter>),
    Or(Vec<Filter>),
    Not(Box<Filter>),
    Term(String, Assertion),
    /// An extensible or an ordering match. No attribute has a rule for these.
    Undefined,
}

pub(crate) enum Assertion {
    Present,
    Equal(String),
    Substrings(LdapSubstringFilter),
}

/// In this order, a conjunction is the minimum and a disjunction is the maximum.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Truth {
    False,
    Undefined,
    True,
}

impl Filter {
    pub(crate) fn new(filter: &LdapFilter) -> Self {
        let term = |name: &str, assertion| Self::Term(name.to_ascii_lowercase(), assertion);
        match filter {
            LdapFilter::And(parts) => Self::And(parts.iter().map(Self::new).collect()),
            LdapFilter::Or(parts) => Self::Or(parts.iter().map(Self::new).collect()),
            LdapFilter::Not(part) => Self::Not(Box::new(Self::new(part))),
            LdapFilter::Present(name) => term(name, Assertion::Present),
            LdapFilter::Equality(name, value) | LdapFilter::Approx(name, value) => {
                let is_dn = is_one_of(name, &MEMBER_LISTS) || name.eq_ignore_ascii_case("memberOf");
                let dn = Name::parse(value).filter(|_| is_dn);
                let value = dn.map_or_else(|| fold(value), |dn| dn.to_string());
                term(name, Assertion::Equal(value))
            }
            LdapFilter::Substring(name, pattern) => {
                let pattern = LdapSubstringFilter {
                    initial: pattern.initial.as_deref().map(fold),
                    any: pattern.any.iter().map(|part| fold(part)).collect(),
                    final_: pattern.final_.as_deref().map(fold),
                };
                term(name, Assertion::Substrings(pattern))
            }
            _ => Self::Undefined,
        }
    }

    /// The number of operators and comparisons.
    pub(crate) fn size(&self) -> usize {
        1 + match self {
            Self::And(parts) | Self::Or(parts) => parts.iter().map(Self::size).sum::<usize>(),
            Self::Not(part) => part.size(),
            Self::Term(_, Assertion::Substrings(pattern)) => pattern.any.len(),
            _ => 0,
        }
    }

    pub(crate) fn matches(&self, entry: &Entry) -> bool {
        self.evaluate(entry) == Truth::True
    }

    fn evaluate(&self, entry: &Entry) -> Truth {
        let evaluate = |part: &Self| part.evaluate(entry);
        match self {
            Self::And(parts) => parts.iter().map(evaluate).min().unwrap_or(Truth::True),
            Self::Or(parts) => parts.iter().map(evaluate).max().unwrap_or(Truth::False),
            Self::Not(part) => match part.evaluate(entry) {
                Truth::False => Truth::True,
                Truth::Undefined => Truth::Undefined,
                Truth::True => Truth::False,
            },
            Self::Term(name, assertion) => {
                match entry.values(name).iter().any(|one| assertion.holds(one)) {
                    true => Truth::True,
                    false => Truth::False,
                }
            }
            Self::Undefined => Truth::Undefined,
        }
    }

    /// Among the entries with these classes and attributes, only those with the returned keys can
    /// match. `None`: any of them can.
    pub(crate) fn candidates(&self, classes: &[&str], attributes: &[&str]) -> Option<Vec<Key>> {
        let of_part = |part: &Self| part.candidates(classes, attributes);
        match self {
            Self::And(parts) => parts.iter().filter_map(of_part).min_by_key(Vec::len),
            Self::Or(parts) => union(parts.iter().map(of_part)),
            Self::Not(_) => None,
            Self::Undefined => Some(Vec::new()),
            Self::Term(name, assertion) => match (name.as_str(), assertion) {
                ("objectclass", _) if classes.iter().any(|one| assertion.holds(one)) => None,
                _ if !is_one_of(name, attributes) => Some(Vec::new()),
                ("uid", Assertion::Equal(name)) => Some(vec![Key::LoginName(name.clone())]),
                ("mail", Assertion::Equal(address)) => Some(vec![Key::Email(address.clone())]),
                _ => None,
            },
        }
    }

    /// The users whose membership decides whether a group matches. `None`: all of them.
    pub(crate) fn named_members(&self) -> Option<Vec<Key>> {
        match self {
            Self::And(parts) | Self::Or(parts) => union(parts.iter().map(Self::named_members)),
            Self::Not(part) => part.named_members(),
            Self::Term(name, assertion) if is_one_of(name, &MEMBER_LISTS) => match assertion {
                Assertion::Equal(dn) => match Name::parse(dn) {
                    Some(Name::User(name)) => Some(vec![Key::LoginName(name)]),
                    _ => Some(Vec::new()),
                },
                _ => None,
            },
            _ => Some(Vec::new()),
        }
    }
}

impl Assertion {
    fn holds(&self, value: &str) -> bool {
        match self {
            Self::Present => true,
            Self::Equal(expected) if value.is_ascii() => value.eq_ignore_ascii_case(expected),
            Self::Equal(expected) => fold(value) == *expected,
            Self::Substrings(pattern) => strip_pattern(&fold(value), pattern).is_some(),
        }
    }
}

/// `None` stands for all users.
pub(crate) fn union(sets: impl IntoIterator<Item = Option<Vec<Key>>>) -> Option<Vec<Key>> {
    let mut all = Vec::new();
    for set in sets {
        all.extend(set?);
    }
    Some(all)
}

fn strip_pattern<'a>(value: &'a str, pattern: &LdapSubstringFilter) -> Option<&'a str> {
    let mut rest = value.strip_prefix(pattern.initial.as_deref().unwrap_or_default())?;
    for part in &pattern.any {
        rest = rest.split_once(part.as_str())?.1;
    }
    rest.strip_suffix(pattern.final_.as_deref().unwrap_or_default())
}

/// No attribute is case-sensitive.
fn fold(value: &str) -> String {
    value.to_lowercase()
}
