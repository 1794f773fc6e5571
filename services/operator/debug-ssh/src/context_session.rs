//! The session of a command line that has a context: its commands, and the packets of its tunnel.

use crate::Server;
use crate::command_line::CommandLine;
use crate::console::failure;
use crate::interactive_session::Input;
use crate::login::{Login, Response};
use crate::session_output::SessionOutput;
use futures_util::{StreamExt, stream};
use protocol::apps::TUNNEL;
use protocol::inspect::OperatorCommand;
use protocol::stream::Frames;
use ssh_tunnel::{FRAME_BYTES_MAX, Frame, Greeting, commands_max, unpack};
use std::time::Duration;
use tokio::sync::mpsc;

/// If the `console` service is silent for this long, the client tries another node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of packets that wait for the `console` service.
const PACKETS_MAX: usize = 2;
const INVALID: &str = "the node cannot read this request; it may run an earlier release";
const LEFT: &str = "the client has left";

/// Why a session ends.
type End = Result<!, String>;

/// Serves the session until the client leaves.
pub(crate) async fn run(
    server: &Server,
    login: &Login,
    output: &SessionOutput,
    inputs: mpsc::Receiver<Input>,
) {
    let commands = mpsc::channel(commands_max(login.role));
    let packets = mpsc::channel(PACKETS_MAX);
    // Concurrently, because the connection writes nothing while the queue of inputs is full.
    let Err(why) = tokio::select! {
        end = read_frames(inputs, commands.0, packets.0) => end,
        end = run_commands(server, login, output, commands.1) => end,
        end = run_tunnel(server, login, output, packets.1) => end,
    };
    output.send_frame(&Frame::Ended(why), &[]).await;
}

async fn read_frames(
    mut inputs: mpsc::Receiver<Input>,
    commands: mpsc::Sender<(usize, OperatorCommand)>,
    packets: mpsc::Sender<Vec<u8>>,
) -> End {
    let mut frames = Frames::default();
    while let Some(Input::Bytes(bytes)) = inputs.recv().await {
        frames.push(&bytes);
        while let Some(frame) = frames.next().or(Err(INVALID))? {
            match unpack(frame).or(Err(INVALID))? {
                (Frame::Command(number, command), _) => {
                    commands.try_send((number, command)).or(Err(INVALID))?
                }
                // `run_tunnel` reports a failure.
                (Frame::Tunnel, packet) => drop(packets.send(packet.into()).await),
                _ => return Err(INVALID.into()),
            }
        }
        if frames.len() > FRAME_BYTES_MAX {
            return Err(INVALID.into());
        }
    }
    Err(LEFT.into())
}

async fn run_commands(
    server: &Server,
    login: &Login,
    output: &SessionOutput,
    mut commands: mpsc::Receiver<(usize, OperatorCommand)>,
) -> End {
    let help = login.command(vec!["help".into()], false, None);
    let probe = async { server.console.ask(help).await.recv().await };
    let response = tokio::time::timeout(PROBE_TIMEOUT, probe).await;
    if !matches!(response, Ok(Some(chunk)) if chunk.status == 0) {
        return Err("its `console` service does not respond".into());
    }
    let (node, role) = (server.node.clone(), login.role);
    output
        .send_frame(&Frame::Ready(Greeting { node, role }), &[])
        .await;
    let mut previous = Vec::new();
    let run = |(number, command): (usize, OperatorCommand)| {
        let (words, json) = (command.words, command.json);
        // Otherwise `logs --follow` and `node install` would fill the log.
        let is_repeated = words == previous || words.iter().take(2).eq(["install", "piece"]);
        previous.clone_from(&words);
        async move {
            let line = CommandLine { words, json };
            let mut response = login.run(&server.console, line, command.input).await;
            if is_repeated {
                response.skip_log();
            }
            forward(response, number, output).await;
        }
    };
    let commands = stream::poll_fn(|context| commands.poll_recv(context));
    commands.for_each_concurrent(commands_max(role), run).await;
    Err(LEFT.into())
}

/// Sends the response to the command with this number.
async fn forward(mut response: Response, number: usize, output: &SessionOutput) {
    let mut has_more = true;
    while has_more {
        let chunk = response.next().await;
        let chunk = chunk.unwrap_or_else(|| failure("the response is incomplete"));
        has_more = chunk.more;
        output.send_frame(&Frame::Outcome(number, chunk), &[]).await;
    }
}

async fn run_tunnel(
    server: &Server,
    login: &Login,
    output: &SessionOutput,
    mut packets: mpsc::Receiver<Vec<u8>>,
) -> End {
    let first = packets.recv().await.ok_or(LEFT)?;
    runtime::info!("{login} requested a tunnel");
    let command = login.command(vec![TUNNEL.into()], false, None);
    let mut replies = server.console.open_tunnel(command, first, packets).await;
    loop {
        let packet = replies.recv().await.ok_or(LEFT)??;
        output.send_frame(&Frame::Tunnel, &packet).await;
    }
}
