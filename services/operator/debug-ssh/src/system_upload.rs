//! Sends the client's standard input to the `console` service in chunks: a system, or the file of
//! an application. Each chunk is sent as a command, so this process needs no extra permission.

use crate::command_line::CommandLine;
use crate::console::{Console, failure};
use crate::interactive_session::Input;
use crate::login::Login;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protocol::inspect::Outcome;
use tokio::sync::mpsc;

/// The size of a chunk. Encoded as base64, it fits into the input of a command.
const CHUNK_BYTES: usize = 24_000;
/// The maximum number of inputs queued while a chunk is sent. Beyond that, the client blocks.
pub(crate) const INPUTS_MAX: usize = 8;

/// Whether the command starts a job that needs a file.
pub(crate) fn is_for_job(line: &CommandLine) -> bool {
    let words = Vec::from_iter(line.words.iter().map(String::as_str));
    let mut options = words.iter().take_while(|word| **word != "--");
    match words[..] {
        _ if options.any(|word| ["--help", "-h"].contains(word)) => false,
        ["app", "install", ref arguments @ ..] => command_syntax::install_takes_upload(arguments),
        ["service", "run" | "install", _, ..] => true,
        _ => false,
    }
}

/// `install` and `server upload`. Returns the response to the last command.
pub(crate) async fn run(
    console: &Console,
    login: &Login,
    line: &CommandLine,
    inputs: mpsc::Receiver<Input>,
) -> Outcome {
    let (sent, hash) = match send_file(console, login, inputs).await {
        Ok(file) => file,
        Err(failure) => return failure,
    };
    let last = if line.is(&["install"]) {
        ["install", "complete", &hash]
    } else {
        ["server", "upload", &hash]
    };
    let answer = send_command(console, login, last, line.json, None).await;
    let status = answer.status;
    runtime::info!("{login} sent a file of {sent} bytes: status {status}");
    answer
}

/// Sends all of `inputs`, and returns their length and their hash.
pub(crate) async fn send_file(
    console: &Console,
    login: &Login,
    mut inputs: mpsc::Receiver<Input>,
) -> Result<(usize, String), Outcome> {
    let (mut hash, mut sent, mut buffered) = (blake3::Hasher::new(), 0, Vec::new());
    let mut is_complete = false;
    while !is_complete {
        match inputs.recv().await {
            Some(Input::Bytes(bytes)) => buffered.extend(bytes),
            Some(Input::Columns(_)) => {}
            Some(Input::End) => is_complete = true,
            None => {
                cancel(console, login, sent).await;
                return Err(failure(
                    "the client disconnected before the end of the file",
                ));
            }
        }
        while buffered.len() >= CHUNK_BYTES || is_complete && !buffered.is_empty() {
            let chunk: Vec<u8> = buffered.drain(..buffered.len().min(CHUNK_BYTES)).collect();
            hash.update(&chunk);
            let answer = send_chunk(console, login, sent, &chunk).await;
            if answer.status != 0 {
                return Err(answer);
            }
            sent += chunk.len();
        }
    }
    Ok((sent, BASE64_STANDARD.encode(hash.finalize().as_bytes())))
}

/// Discards the upload, if it is unfinished and has this length.
pub(crate) async fn cancel(console: &Console, login: &Login, length: usize) {
    // Offset 0 would end the upload of another client.
    if length > 0 {
        send_chunk(console, login, length, &[]).await;
    }
}

async fn send_chunk(console: &Console, login: &Login, offset: usize, chunk: &[u8]) -> Outcome {
    let words = ["install", "piece", &offset.to_string()];
    let input = Some(BASE64_STANDARD.encode(chunk));
    send_command(console, login, words, false, input).await
}

async fn send_command(
    console: &Console,
    login: &Login,
    words: [&str; 3],
    json: bool,
    input: Option<String>,
) -> Outcome {
    let command = login.command(words.map(str::to_owned).into(), json, input);
    let mut chunks = console.ask(command).await;
    let response = chunks.recv().await;
    response.unwrap_or_else(|| failure("the `console` service exited; try again"))
}
