//! `install` and `server upload`: sends the client's standard input to the `console` service in
//! pieces. Every piece is a command, so this process needs no further right.

use crate::command_line::CommandLine;
use crate::console::Console;
use crate::interactive_session::Input;
use crate::login::Login;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protocol::inspect::{Outcome, Verb};
use tokio::sync::mpsc;

/// The bytes of a piece. As text they fit into the input of a command.
const PIECE_BYTES: usize = 24_000;
/// The pieces of input that wait while another one is sent. Then the client waits.
pub(crate) const INPUTS_MAX: usize = 8;

/// Reads all of `inputs`. Returns the response to the last command.
pub(crate) async fn run(
    console: &Console,
    login: &Login,
    line: &CommandLine,
    mut inputs: mpsc::Receiver<Input>,
) -> Outcome {
    let ask = async |words: [&str; 3], input: Option<String>| {
        let verb = Verb {
            words: words.map(str::to_owned).into(),
            json: line.json,
            input,
            role: login.role,
        };
        let mut pieces = console.ask(verb.by(format!("ssh {login}"))).await;
        let gone = Outcome {
            status: 1,
            text: "trousseau: the console has ended: try again\n".into(),
            more: false,
        };
        pieces.recv().await.unwrap_or(gone)
    };
    let (mut hash, mut sent, mut waiting) = (blake3::Hasher::new(), 0, Vec::new());
    let mut is_complete = false;
    while !is_complete {
        match inputs.recv().await {
            Some(Input::Bytes(bytes)) => waiting.extend(bytes),
            Some(Input::Columns(_)) => {}
            Some(Input::End) => is_complete = true,
            // The client has disconnected before the end of the file.
            None => return ended(),
        }
        while waiting.len() >= PIECE_BYTES || is_complete && !waiting.is_empty() {
            let piece: Vec<u8> = waiting.drain(..waiting.len().min(PIECE_BYTES)).collect();
            hash.update(&piece);
            let words = ["install", "piece", &sent.to_string()];
            let answer = ask(words, Some(BASE64_STANDARD.encode(&piece))).await;
            if answer.status != 0 {
                return answer;
            }
            sent += piece.len();
        }
    }
    let hash = BASE64_STANDARD.encode(hash.finalize().as_bytes());
    let last = if line.words == ["install"] {
        ["install", "complete", &hash]
    } else {
        ["server", "upload", &hash]
    };
    let answer = ask(last, None).await;
    runtime::info!(
        "{login} sent a file of {sent} bytes: status {}",
        answer.status
    );
    answer
}

fn ended() -> Outcome {
    Outcome {
        status: 1,
        text: String::new(),
        more: false,
    }
}
