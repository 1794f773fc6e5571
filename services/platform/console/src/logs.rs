//! `logs`: the last lines of the processes, or of the audit log.

use crate::console::{Console, Supervisor, unexpected_answer};
use crate::report::{Answer, CommandError, Report};
use protocol::inspect::{InspectAnswer, InspectCall, LIST_MAX};

/// `logs [[--service] S | --audit] [--lines N]`.
pub(crate) async fn logs(console: &Console, options: &[&str]) -> Answer {
    let (count, options) = count_in(options)?;
    let service = match options.as_slice() {
        [] => None,
        ["--audit"] => return Ok(console.audit.last(count)),
        [name] | ["--service", name] if !name.starts_with("--") => Some((*name).to_owned()),
        _ => {
            let usage =
                "usage: logs [[--service] S] [--lines N]; `help logs` shows the other forms";
            return Err(CommandError::Usage(usage.into()));
        }
    };
    lines(console, service, count).await.map(Report::Lines)
}

/// The number of lines that `--lines N` asks for, and the other options.
pub fn count_in<'a>(options: &[&'a str]) -> Result<(u32, Vec<&'a str>), CommandError> {
    let max = match options.contains(&"--audit") {
        true => crate::audit::ENTRIES_MAX,
        false => LIST_MAX as u32,
    };
    let (mut count, mut others) = (100, Vec::new());
    let mut options = options.iter().copied();
    while let Some(option) = options.next() {
        match option {
            "--lines" => {
                let text = options.next().unwrap_or_default();
                let parsed = text.parse().ok().filter(|count| (1..=max).contains(count));
                let usage = || format!("--lines {text}: use a number from 1 to {max}");
                count = parsed.ok_or_else(|| CommandError::Usage(usage()))?;
            }
            "--follow" => {
                let usage =
                    "--follow works on the node's own computer only; repeat the command without it";
                return Err(CommandError::Usage(usage.into()));
            }
            other => others.push(other),
        }
    }
    Ok((count, others))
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
        _ => Err(unexpected_answer("init")),
    }
}
