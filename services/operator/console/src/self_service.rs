//! Passes a command to `self-service` without parsing it, and adds it to the audit log.

use crate::audit::Ring;
use crate::console::{Console, check_bounds, response};
use crate::report::{Answer, CommandError, Report};
use protocol::self_service::{SERVICE, UserAnswer, UserCall, UserCommand, UserCommands};
use runtime::Link;

/// The maximum number of parts of one output: 8 MiB, as in `pages`.
const PARTS_MAX: usize = 128;

impl Console {
    /// Has `self-service` run a command of the authenticated caller `name`. `None`: it is denied.
    ///
    /// # Errors
    /// The caller's rights could not be checked, and the command has not run.
    pub async fn ask_self_service(
        &self,
        name: &str,
        command: UserCommand,
    ) -> Result<Option<Answer>, CommandError> {
        if let Err(error) = check_bounds(&command.words, command.input.as_deref()) {
            return Ok(Some(Err(error)));
        }
        let (link, words) = (
            Link::<UserCommands>::new(self.bus.clone(), SERVICE),
            command_syntax::Place::Node.resolve(&command.words),
        );
        // The service may be exiting because it was idle. Once it has replied, it stays.
        let is_audited = match response(SERVICE, link.repeat(&UserCall::Prepare(command)).await)? {
            UserAnswer::Allowed { is_audited } => is_audited,
            UserAnswer::Denied => return Ok(None),
            other => return Err(failure(other)),
        };
        let entry = is_audited.then(|| self.audit.begin(Ring::Users, name, &words));
        let answer = run(&link).await;
        // Without a response, the result stays unknown.
        if let (Some(entry), Ok(answer)) = (entry, &answer) {
            self.audit.end(entry, answer.is_ok());
        }
        Ok(Some(answer.flatten()))
    }
}

/// Runs the prepared command, and collects its output.
async fn run(link: &Link<UserCommands>) -> Result<Answer, CommandError> {
    let (mut call, mut output) = (UserCall::Run, String::new());
    for _ in 0..PARTS_MAX {
        let (text, more) = match response(SERVICE, link.call(&call).await)? {
            UserAnswer::Output { text, more } => (text, more),
            other if call == UserCall::Run => return Ok(Err(failure(other))),
            other => return Err(failure(other)),
        };
        output += &text;
        if !more {
            let facts = serde_json::from_str(&output).map_err(|_| CommandError::Mismatch(SERVICE));
            return Ok(Ok(Report::Facts(facts?)));
        }
        call = UserCall::ReadOutput;
    }
    Err(CommandError::Failed("the response is too long".into()))
}

fn failure(answer: UserAnswer) -> CommandError {
    match answer {
        UserAnswer::Failed(why) => CommandError::Coded(why),
        _ => CommandError::Mismatch(SERVICE),
    }
}
