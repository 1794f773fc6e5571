//! Who runs a command. Each command that depends on it takes a [`Caller`] as an argument.

use crate::report::CommandError;
use protocol::message;

/// The authority with which one command runs. It has no default.
pub enum Caller {
    /// A caller whose role includes the command, with their user if they have logged in as one.
    Operator(Option<CallingUser>),
    /// A user whom the command's [`command_syntax::Audience`] has admitted.
    User(CallingUser),
    /// An access key without a user, which the audience has admitted for one bucket.
    Key,
}

/// A user who has signed a command.
pub struct CallingUser {
    /// The user's name.
    pub name: String,
    /// The session or the key that has signed.
    pub access_key: String,
}

impl Caller {
    /// Whether the command may see and change what belongs to others.
    pub fn is_operator(&self) -> bool {
        matches!(self, Self::Operator(_))
    }

    /// The user who owns what the command creates. Its absence grants nothing.
    pub fn user(&self) -> Option<&CallingUser> {
        match self {
            Self::Operator(user) => user.as_ref(),
            Self::User(user) => Some(user),
            Self::Key => None,
        }
    }

    /// The user to whose property the command must confine itself; `None` only for an operator.
    ///
    /// # Errors
    /// The caller has neither a role nor a user.
    pub fn confined_user(&self) -> Result<Option<&str>, CommandError> {
        match self {
            Self::Operator(_) => Ok(None),
            Self::User(user) => Ok(Some(&user.name)),
            Self::Key => Err(CommandError::Coded(message!(
                "key-lacks-role",
                "this key may not use this command; `trousseau key role` gives it a role"
            ))),
        }
    }
}
