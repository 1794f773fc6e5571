//! `logs`: the last lines of the process logs or of the audit log.

use crate::audit::ENTRIES_MAX;
use crate::console::{Console, Supervisor};
use crate::report::{Answer, CommandError, Report};
use protocol::inspect::{InspectAnswer, InspectCall, LIST_MAX};

/// The options of `logs`. The options in the `source` group select the log.
#[derive(clap::Args)]
pub struct Options {
    /// Show only this service's lines.
    #[arg(value_name = "SERVICE", group = "source")]
    name: Option<String>,
    /// The same as SERVICE.
    #[arg(long, group = "source")]
    service: Option<String>,
    /// Show the audit log: who ran which modifying command on this node.
    #[arg(long, group = "source")]
    audit: bool,
    /// The number of lines: at most 1,000, or 4,096 for the audit log.
    #[arg(long, value_name = "N", default_value = "100", value_parser = command_syntax::number(1..=ENTRIES_MAX))]
    lines: u32,
    /// Keep printing new lines. Not over ssh.
    #[arg(long)]
    follow: bool,
}

impl Options {
    /// The number of lines to request from the node.
    pub fn count(&self) -> Result<u32, CommandError> {
        let error = match self.lines {
            _ if self.follow => "--follow works only on the node's own host".into(),
            lines if self.audit || lines as usize <= LIST_MAX => return Ok(lines),
            lines => format!("--lines {lines}: expected a number from 1 to {LIST_MAX}"),
        };
        Err(CommandError::Usage(error))
    }
}

/// `logs`.
pub async fn logs(console: &Console, options: Options) -> Answer {
    let count = options.count()?;
    if options.audit {
        return Ok(console.audit.last(count));
    }
    let service = options.name.or(options.service);
    let service = service.map(|name| console.grants().policy.full_name(&name));
    lines(console, service, count).await.map(Report::Lines)
}

/// The last lines of one service or of all, the oldest first.
pub async fn lines(
    console: &Console,
    service: Option<String>,
    lines: u32,
) -> Result<Vec<String>, CommandError> {
    let call = InspectCall::Logs { service, lines };
    match console.inspect(Supervisor::Init, call).await? {
        InspectAnswer::Logs(lines) => Ok(lines),
        _ => Err(CommandError::Mismatch("init")),
    }
}
