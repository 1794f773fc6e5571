//! `install` and `server upload`: sends the client's standard input to the `console` service in
//! chunks. Each chunk is sent as a command, so this process needs no extra permission.

use crate::command_line::CommandLine;
use crate::console::{Console, failure};
use crate::interactive_session::Input;
use crate::login::Login;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protocol::inspect::{OperatorCommand, Outcome};
use tokio::sync::mpsc;

/// The size of a chunk. Encoded as base64, it fits into the input of a command.
const CHUNK_BYTES: usize = 24_000;
/// The maximum number of inputs queued while a chunk is sent. Beyond that, the client blocks.
pub(crate) const INPUTS_MAX: usize = 8;

/// Reads all of `inputs`. Returns the response to the last command.
pub(crate) async fn run(
    console: &Console,
    login: &Login,
    line: &CommandLine,
    mut inputs: mpsc::Receiver<Input>,
) -> Outcome {
    let send_command = async |words: [&str; 3], input: Option<String>| {
        let command = OperatorCommand {
            words: words.map(str::to_owned).into(),
            json: line.json,
            input,
            role: login.role,
        };
        let mut chunks = console.ask(command.by(format!("ssh {login}"))).await;
        let response = chunks.recv().await;
        response.unwrap_or_else(|| failure("the `console` service exited; try again"))
    };
    let (mut hash, mut sent, mut buffered) = (blake3::Hasher::new(), 0, Vec::new());
    let mut is_complete = false;
    while !is_complete {
        match inputs.recv().await {
            Some(Input::Bytes(bytes)) => buffered.extend(bytes),
            Some(Input::Columns(_)) => {}
            Some(Input::End) => is_complete = true,
            None => {
                // An empty chunk cancels the upload, but at offset 0 it would end another client's.
                if sent > 0 {
                    send_command(["install", "piece", &sent.to_string()], Some(String::new()))
                        .await;
                }
                return failure("the client disconnected before the end of the file");
            }
        }
        while buffered.len() >= CHUNK_BYTES || is_complete && !buffered.is_empty() {
            let chunk: Vec<u8> = buffered.drain(..buffered.len().min(CHUNK_BYTES)).collect();
            hash.update(&chunk);
            let words = ["install", "piece", &sent.to_string()];
            let answer = send_command(words, Some(BASE64_STANDARD.encode(&chunk))).await;
            if answer.status != 0 {
                return answer;
            }
            sent += chunk.len();
        }
    }
    let hash = BASE64_STANDARD.encode(hash.finalize().as_bytes());
    let last = if line.is(&["install"]) {
        ["install", "complete", &hash]
    } else {
        ["server", "upload", &hash]
    };
    let answer = send_command(last, None).await;
    let status = answer.status;
    runtime::info!("{login} sent a file of {sent} bytes: status {status}");
    answer
}
