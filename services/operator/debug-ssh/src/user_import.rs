//! `user import -`: reads LDIF from the client's standard input, and sends it to the `console`
//! service in batches.

use crate::command_line::CommandLine;
use crate::console::{Console, failure};
use crate::interactive_session::Input;
use crate::login::Login;
use members::import::{Import, Ldif, RESUME_HINT};
use protocol::inspect::Outcome;
use tokio::sync::mpsc;

/// The translation needs as much again, and both must fit into this process's memory limit.
const MEMORY_BYTES_MAX: usize = 16 << 20;

pub(crate) fn is_wanted(line: &CommandLine) -> bool {
    let words = Vec::from_iter(line.words.iter().map(String::as_str));
    let has = |word| words.contains(&word);
    words.starts_with(&["user", "import"]) && has("-") && !has("--help") && !has("-h")
}

/// Returns the output of the command.
pub(crate) async fn run(
    console: &Console,
    login: &Login,
    line: &CommandLine,
    mut inputs: mpsc::Receiver<Input>,
) -> Result<String, Outcome> {
    // An empty batch checks the role and the options before anything is read.
    send(console, login, line, "[]".into()).await?;
    let mut ldif = Ldif::new(MEMORY_BYTES_MAX);
    loop {
        match inputs.recv().await {
            Some(Input::Bytes(bytes)) => ldif.push(&bytes).map_err(failure)?,
            Some(Input::Columns(_)) => {}
            Some(Input::End) => break,
            None => {
                return Err(failure(
                    "the client disconnected before the end of the file",
                ));
            }
        }
    }
    let mut import = Import::new(ldif, runtime::unix_ms()).map_err(failure)?;
    while let Some(batch) = import.next_batch() {
        let with_hint = |error: Outcome| Outcome {
            text: format!("{}{RESUME_HINT}\n", error.text),
            ..error
        };
        let response = send(console, login, line, batch).await.map_err(with_hint)?;
        import.record(&response).map_err(failure)?;
    }
    Ok(import.report(line.json))
}

async fn send(
    console: &Console,
    login: &Login,
    line: &CommandLine,
    batch: String,
) -> Result<String, Outcome> {
    let (words, json) = (line.words.clone(), true);
    let mut response = login
        .run(console, CommandLine { words, json }, Some(batch))
        .await;
    let mut text = String::new();
    while let Some(chunk) = response.next().await {
        text += &chunk.text;
        match chunk.status {
            _ if chunk.more => {}
            0 => return Ok(text),
            _ => return Err(Outcome { text, ..chunk }),
        }
    }
    Err(failure("the `console` service exited; try again"))
}
