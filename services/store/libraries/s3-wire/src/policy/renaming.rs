//! Replaces the names of users in the text of a policy, and leaves all other text as written.

use super::POLICY_BYTES_MAX;
use super::parse::user_of_arn;
use serde_json::{Deserializer, Value};

/// A name that no user has, and that is not longer than any name.
const NOBODY: &str = "#";

/// Replaces each name in a principal, or in a condition on the caller's name, for which `rename`
/// returns a new one. If the policy would become too long, the names that grow match nobody.
pub fn rename_users(policy: &str, rename: impl Fn(&str) -> Option<String>) -> String {
    let renamed = replace(policy, &rename);
    if renamed.len() <= POLICY_BYTES_MAX {
        return renamed;
    }
    replace(policy, &|name| {
        rename(name).map(|new| match new.len() > name.len() {
            true => NOBODY.into(),
            false => new,
        })
    })
}

fn replace(policy: &str, rename: &dyn Fn(&str) -> Option<String>) -> String {
    let (mut output, mut rest, mut field) = (String::new(), policy, String::new());
    while let Some(start) = rest.find('"') {
        let (before, from_quote) = rest.split_at(start);
        let mut strings = Deserializer::from_str(from_quote).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else {
            break;
        };
        let (literal, after) = from_quote.split_at(strings.byte_offset());
        let is_field = after.trim_start().starts_with(':');
        if is_field {
            field = text.to_ascii_lowercase();
        }
        let name = match field.as_str() {
            _ if is_field => None,
            "aws" | "aws:principalarn" => user_of_arn(&text),
            "aws:username" => Some(text.as_str()),
            _ => None,
        };
        let new = name.and_then(|name| Some([text.strip_suffix(name)?, &rename(name)?].concat()));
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
