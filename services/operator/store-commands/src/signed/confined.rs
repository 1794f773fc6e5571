//! What runs in `self-service`: the commands that an [`command_syntax::Audience`] opens to callers
//! without a role. Nothing here makes a [`Caller::Operator`].

use super::Signer;
use crate::access_keys::authorize;
use crate::commands::APPLICATION;
use crate::{PublicAddress, WebConsoleSettings, publish, web_console};
use command_syntax::{Access, Parsed, Rejection};
use console::report::{Answer, CommandError, Report};
use console::{Caller, Console};
use protocol::inspect::OperatorCommand;
use protocol::metadata::MetadataError;
use protocol::roles::Role;
use protocol::self_service::{SERVICE, UserCommand};

pub use crate::domains::rate_limits_end_ms;

/// Applies the node's configuration.
pub fn configure(address: PublicAddress, settings: WebConsoleSettings) {
    publish::set_address(address);
    web_console::configure(settings);
}

/// A command that its caller may run.
pub struct AllowedCommand {
    signer: Signer,
    command: UserCommand,
    action: Action,
}

enum Action {
    Whoami,
    Run(Parsed),
    Reject(Rejection),
}

impl AllowedCommand {
    /// `None` if the caller is not in the command's audience. Their role does not count.
    pub async fn check(
        console: &Console,
        command: UserCommand,
    ) -> Result<Option<Self>, CommandError> {
        let found = authorize(console, Some(&command.access_key), None).await?;
        let signer = Signer {
            key: found.key.ok_or(MetadataError::NoSuchAccessKey)?,
            user: found.user,
            role: None,
            has_policy: found.documents.key_policy.is_some(),
        };
        let action = match command.words == ["whoami"] {
            true => Action::Whoami,
            false => super::parse(&command.words).map_or_else(Action::Reject, Action::Run),
        };
        let is_allowed = match &action {
            Action::Whoami => true,
            Action::Run(parsed) => signer.is_in_audience(console, parsed).await?,
            // Users get help and usage errors.
            Action::Reject(_) => signer.session_user().is_some(),
        };
        Ok(is_allowed.then_some(Self {
            signer,
            command,
            action,
        }))
    }

    /// Whether the command belongs in the audit log.
    pub fn is_audited(&self) -> bool {
        matches!(&self.action, Action::Run(parsed) if parsed.access == Access::Admin)
    }

    /// Runs the command.
    pub async fn run(mut self, console: &Console) -> Answer {
        let origins = self.command.origins.take();
        web_console::for_browser(origins, true, self.dispatch(console)).await
    }

    async fn dispatch(self, console: &Console) -> Answer {
        let parsed = match self.action {
            Action::Whoami => return self.signer.whoami(console).await.map(Report::Facts),
            Action::Reject(rejection) => return console::report::of_rejection(rejection),
            Action::Run(parsed) => parsed,
        };
        let caller = self.signer.calling_user().map_or(Caller::Key, Caller::User);
        let command = OperatorCommand {
            words: self.command.words,
            json: true,
            input: self.command.input,
            role: Role::Inspect,
        };
        let answer = (APPLICATION.run)(console, &caller, &parsed.matches, &command).await;
        answer.ok_or(CommandError::Mismatch(SERVICE))?
    }
}
