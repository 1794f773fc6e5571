//! The result of a command, and how it is printed.

use protocol::text::os_error;
use serde_json::Value;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::process::ExitCode;

/// Human-readable text and machine-readable data.
pub type Output = (String, Value);

/// A command's error.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Error {
    /// The arguments are invalid: exit status 2.
    Usage(String),
    /// Refused or failed: exit status 1.
    Failed(String),
}

impl From<String> for Error {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

impl Error {
    /// Prints the error, and returns its exit status.
    pub fn show(self) -> ExitCode {
        let (status, reason) = match self {
            Self::Usage(reason) => (2, reason),
            Self::Failed(reason) => (1, reason),
        };
        show(status, &format!("trousseau: {}\n", reason.trim_end()))
    }
}

/// Prints the result of a command.
pub fn show_output((text, fields): Output, json: bool) -> ExitCode {
    print(&if json { format!("{fields}\n") } else { text })
}

/// Prints a response and returns its status. All errors go through this function, which prints them
/// to the standard error, without "(os error N)".
pub fn show(status: u8, text: &str) -> ExitCode {
    if status == 0 {
        return print(text);
    }
    notice(&os_error(&text));
    ExitCode::from(status)
}

/// Prints on the standard error. Control characters from an image, a Compose file or a backup are
/// neutralised.
pub fn notice(text: &str) {
    eprint!("{}", console::report::printable(text));
}

/// Prints a warning or a notice on the standard error.
pub fn warn(text: &str) {
    notice(&os_error(&format!("trousseau: {}\n", text.trim_end())));
}

/// Connects the standard input and output to /dev/null.
pub fn detach() {
    if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
        let _ = rustix::stdio::dup2_stdin(&null);
        let _ = rustix::stdio::dup2_stdout(&null);
    }
}

/// Prints on the standard output. A closed pipe is no failure, but a full disk is.
pub fn print(text: &str) -> ExitCode {
    let mut stdout = std::io::stdout();
    match stdout
        .write_all(text.as_bytes())
        .and_then(|()| stdout.flush())
    {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Error::Failed(format!("cannot write the output: {error}")).show()
        }
        _ => ExitCode::SUCCESS,
    }
}
