//! One login to a node. The system's OpenSSH client makes it, so agents, passphrases and jump hosts
//! work as the user has configured them.

use super::{Address, Context, spawn};
use crate::control::{RESPONSE_TIMEOUT, UNKNOWN_COMMAND};
use protocol::inspect::{OperatorCommand, Outcome};
use ssh_tunnel::{
    FRAME_BYTES_MAX, Frame, Greeting, SESSION_COMMAND, Tunnel, commands_max, encode, read,
};
use std::io::{self, PipeReader, PipeWriter, Write};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

/// ssh must survive Ctrl-C, because some commands clean up on the node. It exits at the end of its
/// input.
const SCRIPT: &str = r#"trap '' INT; exec ssh "$@""#;
/// The exit status of a shell that has not found a program.
const NOT_FOUND: i32 = 127;
const OPTIONS: [&str; 9] = [
    "ConnectTimeout=5",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=6",
    "PreferredAuthentications=publickey",
    "ClearAllForwardings=yes",
    "RemoteCommand=none",
    "ControlPath=none", // a shared connection may have used another key
    "NoHostAuthenticationForLocalhost=no",
    "LogLevel=ERROR",
];
const UNKNOWN_OUTCOME: &str = "The command may have taken effect, and was not repeated";

/// What happens if a host key is unknown. A changed key is always refused.
#[derive(Clone, Copy)]
pub enum HostKeys {
    /// The login fails.
    Known,
    /// ssh shows its fingerprint, and asks on the terminal.
    Ask,
    /// It is stored.
    AcceptNew,
}

/// A session on a node.
pub struct Login {
    input: Arc<Input>,
    free_slots: Mutex<Vec<Slot>>,
    slot_freed: Condvar,
    pub(super) tunnel: Arc<Tunnel>,
}

/// The right to run one command: its number, and the chunks of its response.
type Slot = (usize, Receiver<Outcome>);

/// The standard input of ssh, until the login is dropped.
struct Input(Mutex<Option<PipeWriter>>);

impl Login {
    /// Returns when the node is ready for commands.
    pub fn open(
        context: &Context,
        address: &Address,
        host_keys: HostKeys,
    ) -> Result<(Self, Greeting), String> {
        let start = || {
            let (input, output, errors) = (io::pipe()?, io::pipe()?, io::pipe()?);
            let child = ssh(context, address, host_keys)
                .stdin(input.0)
                .stdout(output.1)
                .stderr(errors.1)
                .spawn()?;
            io::Result::Ok((child, input.1, output.0, errors.0))
        };
        let (mut child, input, output, errors) =
            start().map_err(|error| format!("cannot run ssh: {error}"))?;
        let errors = spawn(|| io::read_to_string(errors).unwrap_or_default());
        let greeting = match read(&output, FRAME_BYTES_MAX) {
            Ok((Frame::Ready(greeting), _)) => greeting,
            first => {
                drop((input, output));
                let status = child.wait().ok();
                return Err(match first {
                    Ok((Frame::Ended(why), _)) => why,
                    _ => explain(status, errors.join().unwrap_or_default().trim()),
                });
            }
        };
        let input = Arc::new(Input(Some(input).into()));
        let channels = (0..commands_max(greeting.role)).map(|_| mpsc::sync_channel(1));
        let (outcomes, received): (Vec<_>, Vec<_>) = channels.unzip();
        let sender = input.clone();
        let tunnel = Tunnel::new(move |packet| sender.send(&Frame::Tunnel, packet));
        let login = Self {
            input,
            free_slots: Vec::from_iter(received.into_iter().enumerate()).into(),
            slot_freed: Condvar::new(),
            tunnel: tunnel.clone(),
        };
        let lost = format!(
            "the connection to {} was lost. {UNKNOWN_OUTCOME}",
            greeting.node
        );
        spawn(move || {
            tunnel.fail(receive(&output, &tunnel, &outcomes).unwrap_or(lost));
            let _ = child.kill().and_then(|()| child.wait());
        });
        Ok((login, greeting))
    }

    /// Runs a command at most once. With `on_progress`, the text is only the last chunk.
    pub fn call(
        &self,
        command: OperatorCommand,
        on_progress: Option<fn(&str)>,
    ) -> Result<(u8, String), String> {
        let slot = self.take_slot();
        let response = self.call_in(&slot, command, on_progress);
        let free = self.free_slots.lock();
        free.unwrap_or_else(PoisonError::into_inner).push(slot);
        self.slot_freed.notify_one();
        response
    }

    fn take_slot(&self) -> Slot {
        let mut locked = self.free_slots.lock();
        loop {
            let mut free = locked.unwrap_or_else(PoisonError::into_inner);
            if let Some(slot) = free.pop() {
                return slot;
            }
            locked = self.slot_freed.wait(free);
        }
    }

    fn call_in(
        &self,
        (number, outcomes): &Slot,
        command: OperatorCommand,
        on_progress: Option<fn(&str)>,
    ) -> Result<(u8, String), String> {
        self.tunnel.failure().map_or(Ok(()), Err)?;
        self.input
            .send(&Frame::Command(*number, command), &[])
            .map_err(|error| error.to_string())?;
        let mut text = String::new();
        while let Ok(chunk) = outcomes.recv_timeout(RESPONSE_TIMEOUT) {
            match on_progress {
                _ if !chunk.more => return Ok((chunk.status, text + &chunk.text)),
                Some(show) => show(&chunk.text),
                None => text += &chunk.text,
            }
        }
        let seconds = RESPONSE_TIMEOUT.as_secs();
        self.tunnel.fail(format!(
            "no response within {seconds} seconds. {UNKNOWN_OUTCOME}"
        ));
        Err(self.tunnel.failure().unwrap_or_default())
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        let _ = self.input.0.lock().map(|mut pipe| pipe.take());
    }
}

impl Input {
    /// A failed write is ignored, because the receiving thread reports why ssh has exited.
    fn send(&self, frame: &Frame, payload: &[u8]) -> io::Result<()> {
        if let Ok(Some(pipe)) = self.0.lock().as_deref_mut() {
            let _ = pipe.write_all(&encode(frame, payload)?);
        }
        Ok(())
    }
}

/// Returns the node's reason for ending the session, if it has given one.
fn receive(
    output: &PipeReader,
    tunnel: &Arc<Tunnel>,
    outcomes: &[SyncSender<Outcome>],
) -> Option<String> {
    loop {
        match read(output, FRAME_BYTES_MAX).ok()? {
            (Frame::Outcome(number, chunk), _) => outcomes.get(number)?.send(chunk).ok()?,
            (Frame::Tunnel, packet) => drop(tunnel.receive(&packet).ok()?),
            (Frame::Ended(why), _) => return Some(why),
            (Frame::Ready(_) | Frame::Command(..), _) => return None,
        }
    }
}

fn ssh(context: &Context, address: &Address, host_keys: HostKeys) -> Command {
    let checking = match host_keys {
        HostKeys::Known => "yes",
        HostKeys::Ask => "ask",
        HostKeys::AcceptNew => "accept-new",
    };
    let mut options = Vec::from(OPTIONS.map(String::from));
    options.push(format!("StrictHostKeyChecking={checking}"));
    options.push(format!(
        "UserKnownHostsFile={} ~/.ssh/known_hosts",
        quote(&context.known_hosts(address))
    ));
    options.extend(address.port.map(|port| format!("Port={port}")));
    if let Some(file) = &context.identity {
        options.extend([
            format!("IdentityFile={}", quote(file)),
            "IdentitiesOnly=yes".into(),
        ]);
    }
    let mut command = Command::new("/bin/sh");
    // No terminal, and no forwarding of the agent or of X11.
    command.args(["-c", SCRIPT, "sh", "-T", "-a", "-x"]);
    command.args(options.iter().flat_map(|option| ["-o", option]));
    command.args([&address.host, SESSION_COMMAND]);
    command
}

/// A path in the syntax of ssh_config(5).
fn quote(path: &Path) -> String {
    let text = path.to_string_lossy().replace('\\', r"\\");
    format!("\"{}\"", text.replace('"', "\\\"").replace('%', "%%"))
}

fn explain(status: Option<ExitStatus>, errors: &str) -> String {
    let errors = errors.replace('\r', "");
    match status.and_then(|status| status.code()) {
        Some(code) if code == i32::from(UNKNOWN_COMMAND) => {
            "it runs a release before 0.4; use `ssh` until it is upgraded".into()
        }
        Some(NOT_FOUND) if errors.contains(SESSION_COMMAND) => {
            "this is the host's own ssh server; add the port of the node's `ssh.listen`".into()
        }
        Some(NOT_FOUND) => "the program `ssh` is missing; install the OpenSSH client".into(),
        _ if errors.is_empty() => "the connection was closed".into(),
        _ => errors,
    }
}
