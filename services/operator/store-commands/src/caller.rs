//! The user on whose behalf the current command runs. [`crate::signed`] sets it.

/// A user who has signed a command.
#[derive(Clone)]
pub(crate) struct CallingUser {
    pub(crate) name: String,
    /// The session or the key that has signed.
    pub(crate) access_key: String,
    /// Whether the user's role includes the command. If not, its [`command_syntax::Audience`] has
    /// admitted the user.
    pub(crate) has_role: bool,
}

tokio::task_local! {
    static USER: Option<CallingUser>;
}

/// Runs a command on behalf of `user`. Tasks that the command spawns have no user.
pub(crate) async fn on_behalf_of<T>(
    user: Option<CallingUser>,
    command: impl Future<Output = T>,
) -> T {
    USER.scope(user, command).await
}

/// The calling user, who owns what the command creates. `None` on the command line, over ssh, and
/// for a key without a user.
pub(crate) fn user() -> Option<CallingUser> {
    USER.try_with(Clone::clone).ok().flatten()
}

/// The name of the calling user, if the command must confine itself to what belongs to them.
pub(crate) fn confined_user() -> Option<String> {
    user().filter(|user| !user.has_role).map(|user| user.name)
}
