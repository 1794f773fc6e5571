//! Replaces the names of users or of the bucket in a policy, and leaves all other text as written.

use super::parse::user_of_arn;
use super::{ARN, POLICY_BYTES_MAX};
use serde_json::{Deserializer, Value};

/// A name that no user has, and that is not longer than any name.
const NOBODY: &str = "#";

/// Replaces each name in a principal, or in a condition on the caller's name, for which `rename`
/// returns a new one. If the policy would become too long, the names that grow match nobody.
pub fn rename_users(policy: &str, rename: impl Fn(&str) -> Option<String>) -> String {
    let renamed = replace_names(policy, &rename);
    if renamed.len() <= POLICY_BYTES_MAX {
        return renamed;
    }
    replace_names(policy, &|name| {
        rename(name).map(|new| match new.len() > name.len() {
            true => NOBODY.into(),
            false => new,
        })
    })
}

/// Makes a bucket's policy that of the bucket `name`. A policy with the resources of another bucket
/// is invalid, and denies everything.
pub fn rename_bucket(policy: &str, name: &str) -> String {
    replace_values(policy, &|field, text| {
        let resource = text
            .strip_prefix(ARN)
            .filter(|_| matches!(field, "resource" | "notresource"))?;
        let (bucket, path) = resource.split_at(resource.find('/').unwrap_or(resource.len()));
        let wildcard = if bucket.ends_with('*') { "*" } else { "" };
        Some(format!("{ARN}{name}{wildcard}{path}"))
    })
}

fn replace_names(policy: &str, rename: &dyn Fn(&str) -> Option<String>) -> String {
    replace_values(policy, &|field, text| {
        let name = match field {
            "aws" | "aws:principalarn" => user_of_arn(text)?,
            "aws:username" => text,
            _ => return None,
        };
        Some([text.strip_suffix(name)?, &rename(name)?].concat())
    })
}

/// Calls `replace` with the lower-case name of each field, and each string in its value.
fn replace_values(policy: &str, replace: &dyn Fn(&str, &str) -> Option<String>) -> String {
    let (mut output, mut rest, mut field) = (String::new(), policy, String::new());
    while let Some(start) = rest.find('"') {
        let (before, from_quote) = rest.split_at(start);
        let mut strings = Deserializer::from_str(from_quote).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else {
            break;
        };
        let (literal, after) = from_quote.split_at(strings.byte_offset());
        let new = if after.trim_start().starts_with(':') {
            field = text.to_ascii_lowercase();
            None
        } else {
            replace(&field, &text)
        };
        output += before;
        output += &new.map_or_else(|| literal.into(), |new| Value::from(new).to_string());
        rest = after;
    }
    output + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn rename_ana(policy: &str) -> String {
        rename_users(policy, |name| (name == "ana").then(|| "ana#1".into()))
    }

    #[test]
    fn only_names_of_callers_change() {
        let policy = r#"{"Sid": "ana", "Principal": {"AWS" : ["ana", "arn:aws:iam::1:user/%",
            "arn:aws:iam:::user/anna"]}, "Resource": "arn:aws:s3:::b/\":user/ana", "Condition":
            {"StringEquals": {"aws:UserName": ["ben", "%"], "s3:prefix": "ana",
            "aws:PrincipalArn": "arn:aws:iam:::user/%"}}}"#;
        for written in ["ana", r"\u0061na"] {
            assert_eq!(
                rename_ana(&policy.replace('%', written)),
                policy.replace('%', "ana#1")
            );
        }
    }

    #[test]
    fn full_policy_stays_within_its_limit() {
        let policy = format!("{:POLICY_BYTES_MAX$}", r#"{"aws:username":"ana"}"#);
        assert_eq!(rename_ana(&policy).trim(), r##"{"aws:username":"#"}"##);
    }

    proptest! {
        #[test]
        fn text_without_the_name_is_unchanged(text in r#"("aws:username"|["\\:,é u0])*"#) {
            prop_assert_eq!(rename_ana(&text), text);
        }
    }
}
