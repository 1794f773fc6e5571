//! The client of the `console` service, which streams its responses in chunks.

use crate::Bus;
use protocol::inspect::{Operator, OperatorCommand, Outcome};
use protocol::wire::{self, Numbered};

/// Runs one command on its own connection, so that a slow command does not block others. `granted`
/// names the conversation or scope; `take` is called with each chunk of the response, which is
/// truncated at `bytes_max`.
pub async fn ask_console(
    bus: &Bus,
    granted: &str,
    command: OperatorCommand,
    bytes_max: usize,
    mut take: impl AsyncFnMut(Outcome),
) -> Result<(), String> {
    let incomplete = "the `console` service exited before its response was complete; try again";
    let too_long = || format!("the response was truncated at {bytes_max} bytes");
    let channel = bus.open("console", granted).await.map_err(describe)?;
    let (id, body) = (0, command);
    let bytes = wire::encode::<Operator>(&Numbered { id, body });
    let bytes = bytes.map_err(|error| error.to_string())?;
    channel.send(&bytes, &[]).await.map_err(describe)?;
    let mut bytes_left = bytes_max;
    loop {
        let packet = channel
            .receive()
            .await
            .map_err(describe)?
            .ok_or(incomplete)?;
        let chunk = wire::decode::<Operator, Numbered<Outcome>>(&packet.bytes);
        let chunk = chunk.map_err(describe)?.body;
        bytes_left = bytes_left
            .checked_sub(chunk.text.len())
            .ok_or_else(too_long)?;
        let more = chunk.more;
        take(chunk).await;
        if !more {
            return Ok(());
        }
    }
}

fn describe(error: impl std::fmt::Display) -> String {
    format!("console: {error}")
}
