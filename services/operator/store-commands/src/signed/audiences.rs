//! Decides whether a key without a sufficient role belongs to the [`Audience`] of a command.

use super::Signer;
use crate::access_keys::authorize;
use command_syntax::{Audience, Parsed};
use console::Console;
use console::report::CommandError;

impl Signer {
    /// The name of the user, if the key is a session. Only sessions manage an account, so that a
    /// key cannot create a wider or longer-lived one.
    pub(super) fn session_user(&self) -> Option<&str> {
        let user = self.user.as_ref().filter(|user| user.is_session);
        user.map(|user| user.name.as_str())
    }

    pub(super) async fn is_in_audience(
        &self,
        console: &Console,
        parsed: &Parsed,
    ) -> Result<bool, CommandError> {
        let session_user = self.session_user();
        let needs_owner = match parsed.audience {
            _ if self.has_policy => return Ok(false),
            Audience::Operators => return Ok(false),
            Audience::Users => return Ok(session_user.is_some()),
            Audience::NamedUser => {
                return Ok(session_user.is_some() && session_user == parsed.argument("user"));
            }
            Audience::BucketKeys => false,
            Audience::BucketOwners if self.user.is_none() => true,
            Audience::BucketOwners | Audience::BucketManagers => match session_user {
                Some(_) => true,
                None => return Ok(false),
            },
        };
        let Some(bucket) = bucket_of(parsed) else {
            return Ok(false);
        };
        let found = authorize(console, Some(&self.key.access_key), Some(bucket)).await;
        let rights = found?.rights;
        Ok(rights.owner || (!needs_owner && (rights.read || rights.write)))
    }
}

/// The argument `bucket`, or the bucket in the argument `path`.
fn bucket_of(parsed: &Parsed) -> Option<&str> {
    let of_path = || {
        let path = parsed.arguments().try_get_one::<(String, String)>("path");
        Some(path.ok()??.0.as_str())
    };
    parsed.argument("bucket").or_else(of_path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::APPLICATION;
    use protocol::roles::Role;

    #[test]
    fn each_audience_finds_its_argument_in_the_examples() {
        let definitions = APPLICATION.definitions();
        let mut checked = 0;
        for (name, command) in command_syntax::runnable_commands("", &definitions) {
            let argument: fn(&Parsed) -> Option<&str> = match Audience::of(command) {
                Audience::Operators | Audience::Users => continue,
                Audience::NamedUser => |parsed| parsed.argument("user"),
                _ => bucket_of,
            };
            for example in command_syntax::examples(command) {
                let words = Vec::from_iter(example.split(' ').map(str::to_owned));
                let parsed = command_syntax::parse(&definitions, &words, Role::Admin).unwrap();
                assert!(argument(&parsed).is_some(), "{name}");
                checked += 1;
            }
        }
        assert!(checked > 20, "{checked}");
    }
}
