//! The result of a command, and the standard output.

use serde_json::Value;
use std::io::Write;
use std::process::ExitCode;

/// Text for people, and structured data for programs.
pub(crate) type Done = (String, Value);

/// The exit status and the text of a command.
pub(crate) fn status_and_text(done: Result<Done, String>, json: bool) -> (u8, String) {
    match done {
        Ok((_, facts)) if json => (0, format!("{facts}\n")),
        Ok((text, _)) => (0, text),
        Err(why) => (1, format!("trousseau: {}\n", why.trim_end())),
    }
}

/// Prints on the standard output, and ignores a closed pipe.
pub(crate) fn print(text: &str) -> ExitCode {
    let _ = std::io::stdout()
        .write_all(text.as_bytes())
        .and_then(|()| std::io::stdout().flush());
    ExitCode::SUCCESS
}
