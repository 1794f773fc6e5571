//! The client of the `console` service, whose responses arrive in pieces.

use crate::Bus;
use protocol::inspect::{Operator, Outcome, Verb};
use protocol::wire::{self, Numbered};

/// The longest response, in bytes; a longer one is truncated.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Runs one command on its own connection, so that a slow command does not block others. `granted`
/// is the conversation or its scope; `take` gets each piece of the response.
pub async fn ask_console(
    bus: &Bus,
    granted: &str,
    verb: Verb,
    mut take: impl AsyncFnMut(Outcome),
) -> Result<(), String> {
    let gone = "the console ended before its answer was complete; repeat the command";
    let channel = bus
        .open("console", granted)
        .await
        .map_err(|error| format!("console: {error}"))?;
    let call = Numbered { id: 0, body: verb };
    let bytes = wire::encode::<Operator>(&call).map_err(|error| error.to_string())?;
    channel
        .send(&bytes, &[])
        .await
        .map_err(|error| format!("console: {error}"))?;
    let mut room = ANSWER_BYTES_MAX;
    loop {
        let packet = channel.receive().await;
        let packet = packet.map_err(|error| format!("console: {error}"))?;
        let packet = packet.ok_or(gone)?;
        let piece = wire::decode::<Operator, Numbered<Outcome>>(&packet.bytes)
            .map_err(|error| format!("console: {error}"))?
            .body;
        room = room.checked_sub(piece.text.len()).ok_or_else(|| {
            format!("the answer is longer than {ANSWER_BYTES_MAX} bytes; its end is cut")
        })?;
        let more = piece.more;
        take(piece).await;
        if !more {
            return Ok(());
        }
    }
}
