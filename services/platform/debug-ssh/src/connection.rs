//! One SSH connection. Public key login and command sessions are supported; every other SSH feature
//! is refused and logged.

use crate::Server;
use crate::command_line::CommandLine;
use crate::connection_limits::ConnectionSlot;
use crate::interactive_session::{self, INPUTS_MAX, Input};
use crate::keys::{self, KeyStatus};
use crate::login::{Login, quoted};
use crate::session_output::SessionOutput;
use crate::system_upload;
use protocol::verbs::{self, Role};
use russh::keys::{Certificate, PublicKey};
use russh::server::{
    Auth, ChannelOpenHandle, Handler, Msg, PublicKeyOffer, Response, Session, VerifiedPublicKey,
};
use russh::{Channel, ChannelId, ChannelOpenFailure, MethodSet, Pty};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

/// The maximum number of keys that a client may offer on one connection.
const KEYS_OFFERED_MAX: u32 = 8;
/// The maximum number of sessions at a time on one connection (OpenSSH's ControlMaster opens
/// several).
const SESSIONS_MAX: usize = 4;
/// After this many refusals the connection ends, so that a client cannot flood the log.
const REFUSALS_MAX: u32 = 32;

/// One SSH connection.
pub(crate) struct SshConnection {
    server: Arc<Server>,
    peer: SocketAddr,
    slot: ConnectionSlot,
    /// Shared with the [`LoginGuard`](crate::login_guard::LoginGuard).
    logged_in: Arc<AtomicBool>,
    login: Option<Login>,
    /// Of the last offered key, for the log.
    fingerprint: String,
    keys_offered: u32,
    refusals: u32,
    sessions: HashMap<ChannelId, SessionState>,
}

/// One session of a connection.
#[derive(Default)]
struct SessionState {
    /// The terminal's width, if one was asked for.
    terminal: Option<u32>,
    /// To the interactive session or the upload, if there is one.
    inputs: Option<mpsc::Sender<Input>>,
    /// The input is a file, so the client waits while it is not read.
    is_upload: bool,
    /// The client has asked for a command or an interactive session.
    begun: bool,
}

impl SshConnection {
    pub(crate) fn new(
        server: Arc<Server>,
        peer: SocketAddr,
        slot: ConnectionSlot,
        logged_in: Arc<AtomicBool>,
    ) -> Self {
        Self {
            server,
            peer,
            slot,
            logged_in,
            login: None,
            fingerprint: "no key".into(),
            keys_offered: 0,
            refusals: 0,
            sessions: HashMap::new(),
        }
    }

    /// Logs a refusal. Errors after [`REFUSALS_MAX`] of them, which ends the connection.
    fn refuse(&mut self, what: std::fmt::Arguments<'_>) -> Result<(), russh::Error> {
        match &self.login {
            Some(login) => runtime::warn!("{login} refused: {what}"),
            None => runtime::warn!("{} {} refused: {what}", self.peer, self.fingerprint),
        }
        self.refusals += 1;
        match self.refusals < REFUSALS_MAX {
            true => Ok(()),
            false => Err(russh::Error::Disconnect),
        }
    }

    /// The role of a key. A key without one is refused.
    fn role_of(&mut self, user: &str, key: &PublicKey) -> Result<Option<Role>, russh::Error> {
        self.fingerprint = keys::fingerprint(key);
        match self.server.authorized_keys.status(key) {
            KeyStatus::Authorized(role) => Ok(Some(role)),
            KeyStatus::NoRole => self
                .refuse(format_args!("the key has no role (as {})", quoted(user)))
                .map(|()| None),
            KeyStatus::Unknown => self
                .refuse(format_args!("the key is not known (as {})", quoted(user)))
                .map(|()| None),
        }
    }

    fn login(&self) -> Result<&Login, russh::Error> {
        self.login.as_ref().ok_or(russh::Error::NotAuthenticated)
    }

    /// Begins a command or an interactive session on this channel; `None` if one was begun before.
    fn begin(&mut self, channel: ChannelId) -> Option<&mut SessionState> {
        let session = self.sessions.get_mut(&channel)?;
        let begun = std::mem::replace(&mut session.begun, true);
        (!begun).then_some(session)
    }

    async fn input(&mut self, channel: ChannelId, input: Input) -> Result<(), russh::Error> {
        let Some(session) = self.sessions.get(&channel) else {
            return Ok(());
        };
        let Some(inputs) = &session.inputs else {
            return Ok(());
        };
        if session.is_upload {
            // The upload has ended if nobody receives this.
            let _ = inputs.send(input).await;
            return Ok(());
        }
        match inputs.try_send(input) {
            // Waiting here would block the answers on this connection too.
            Err(mpsc::error::TrySendError::Full(_)) => {
                self.refuse(format_args!(
                    "more than {INPUTS_MAX} inputs while a verb runs"
                ))?;
                Err(russh::Error::Disconnect)
            }
            _ => Ok(()),
        }
    }
}

impl Handler for SshConnection {
    type Error = russh::Error;

    async fn auth_none(&mut self, _: &str) -> Result<Auth, Self::Error> {
        // Clients begin with this method to get the list of the others.
        Ok(only_keys())
    }

    async fn auth_password(&mut self, user: &str, _: &str) -> Result<Auth, Self::Error> {
        self.refuse(format_args!("a password (as {})", quoted(user)))?;
        Ok(only_keys())
    }

    async fn auth_keyboard_interactive<'a>(
        &'a mut self,
        user: &str,
        _: &str,
        _: Option<Response<'a>>,
    ) -> Result<Auth, Self::Error> {
        self.refuse(format_args!("keyboard-interactive (as {})", quoted(user)))?;
        Ok(only_keys())
    }

    async fn auth_publickey_offered(
        &mut self,
        user: &str,
        offer: PublicKeyOffer<'_>,
    ) -> Result<Auth, Self::Error> {
        self.keys_offered += 1;
        if self.keys_offered > KEYS_OFFERED_MAX {
            self.refuse(format_args!(
                "more than {KEYS_OFFERED_MAX} keys on one connection"
            ))?;
            return Err(russh::Error::Disconnect);
        }
        if !keys::is_strong(offer.algorithm) {
            self.fingerprint = keys::fingerprint(offer.public_key);
            self.refuse(format_args!("the signature algorithm {}", offer.algorithm))?;
            return Ok(Auth::reject());
        }
        Ok(match self.role_of(user, offer.public_key)? {
            Some(_) => Auth::Accept,
            None => Auth::reject(),
        })
    }

    async fn auth_publickey(
        &mut self,
        user: &str,
        key: VerifiedPublicKey<'_>,
    ) -> Result<Auth, Self::Error> {
        if !keys::is_strong(key.algorithm) {
            return Ok(Auth::reject());
        }
        let Some(role) = self.role_of(user, key.public_key)? else {
            return Ok(Auth::reject());
        };
        let login = Login {
            peer: self.peer,
            fingerprint: self.fingerprint.clone(),
            role,
        };
        runtime::info!("{login} logged in as {}", quoted(user));
        self.login = Some(login);
        self.slot.logged_in();
        self.logged_in.store(true, Ordering::Relaxed);
        Ok(Auth::Accept)
    }

    async fn auth_openssh_certificate(
        &mut self,
        user: &str,
        _: &Certificate,
    ) -> Result<Auth, Self::Error> {
        self.refuse(format_args!("a certificate (as {})", quoted(user)))?;
        Ok(Auth::reject())
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.login()?;
        if self.sessions.len() >= SESSIONS_MAX {
            self.refuse(format_args!(
                "more than {SESSIONS_MAX} sessions on one connection"
            ))?;
            reply.reject(ChannelOpenFailure::ResourceShortage).await;
            return Ok(());
        }
        self.sessions.insert(channel.id(), SessionState::default());
        reply.accept().await;
        Ok(())
    }

    async fn channel_open_x11(
        &mut self,
        _: Channel<Msg>,
        _: &str,
        _: u32,
        _: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.refuse(format_args!("an X11 channel"))
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        _: Channel<Msg>,
        host: &str,
        port: u32,
        _: &str,
        _: u32,
        _: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.refuse(format_args!("forwarding to {} port {port}", quoted(host)))
    }

    async fn channel_open_forwarded_tcpip(
        &mut self,
        _: Channel<Msg>,
        host: &str,
        port: u32,
        _: &str,
        _: u32,
        _: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.refuse(format_args!("forwarding from {} port {port}", quoted(host)))
    }

    async fn channel_open_direct_streamlocal(
        &mut self,
        _: Channel<Msg>,
        path: &str,
        _: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.refuse(format_args!("forwarding to the socket {}", quoted(path)))
    }

    async fn tcpip_forward(
        &mut self,
        address: &str,
        port: &mut u32,
        _: &mut Session,
    ) -> Result<bool, Self::Error> {
        self.refuse(format_args!(
            "forwarding of {} port {port} from here",
            quoted(address)
        ))?;
        Ok(false)
    }

    async fn streamlocal_forward(
        &mut self,
        path: &str,
        _: &mut Session,
    ) -> Result<bool, Self::Error> {
        self.refuse(format_args!(
            "forwarding of the socket {} from here",
            quoted(path)
        ))?;
        Ok(false)
    }

    async fn agent_request(&mut self, _: ChannelId, _: &mut Session) -> Result<bool, Self::Error> {
        self.refuse(format_args!("forwarding of an agent"))?;
        Ok(false)
    }

    async fn x11_request(
        &mut self,
        channel: ChannelId,
        _: bool,
        _: &str,
        _: &str,
        _: u32,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        self.refuse(format_args!("forwarding of X11"))?;
        session.channel_failure(channel)
    }

    async fn env_request(
        &mut self,
        channel: ChannelId,
        name: &str,
        _: &str,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        // Clients send these by default. They are accepted and ignored: commands are not localised.
        if name == "LANG" || name.starts_with("LC_") || matches!(name, "TERM" | "COLORTERM") {
            return session.channel_success(channel);
        }
        self.refuse(format_args!("the environment variable {}", quoted(name)))?;
        session.channel_failure(channel)
    }

    async fn pty_request(
        &mut self,
        channel: ChannelId,
        _: &str,
        columns: u32,
        _: u32,
        _: u32,
        _: u32,
        _: &[(Pty, u32)],
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        match self.sessions.get_mut(&channel).filter(|one| !one.begun) {
            Some(state) => {
                state.terminal = Some(columns);
                session.channel_success(channel)
            }
            None => session.channel_failure(channel),
        }
    }

    async fn window_change_request(
        &mut self,
        channel: ChannelId,
        columns: u32,
        _: u32,
        _: u32,
        _: u32,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.input(channel, Input::Columns(columns)).await
    }

    async fn exec_request(
        &mut self,
        channel: ChannelId,
        command: &[u8],
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        let login = self.login()?.clone();
        let Some(state) = self.begin(channel) else {
            return session.channel_failure(channel);
        };
        let terminal = state.terminal.is_some();
        let parsed = match std::str::from_utf8(command) {
            Ok(line) => CommandLine::parse(line),
            Err(_) => Err("a command is text in UTF-8".to_owned()),
        };
        let mut uploaded = None;
        if parsed
            .as_ref()
            .is_ok_and(|line| line.words == ["install"] || line.words == ["server", "upload"])
        {
            let (inputs, received) = mpsc::channel(system_upload::INPUTS_MAX);
            (state.inputs, state.is_upload) = (Some(inputs), true);
            uploaded = Some(received);
        }
        session.channel_success(channel)?;
        let output = SessionOutput {
            handle: session.handle(),
            channel,
        };
        if let Err(why) = &parsed {
            let command = String::from_utf8_lossy(command);
            self.refuse(format_args!("{}: {why}", quoted(&command)))?;
        }
        let server = self.server.clone();
        tokio::spawn(async move {
            let status = match (uploaded, parsed) {
                (Some(inputs), Ok(line)) => {
                    let sent = system_upload::run(&server.console, &login, &line, inputs);
                    let answer = sent.await;
                    output.show(answer.status, &answer.text, terminal).await;
                    answer.status
                }
                (_, parsed) => run_command(&server, &login, &output, parsed, terminal).await,
            };
            output.end(status).await;
        });
        Ok(())
    }

    async fn shell_request(
        &mut self,
        channel: ChannelId,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        let login = self.login()?.clone();
        let server = self.server.clone();
        let Some(state) = self.begin(channel) else {
            return session.channel_failure(channel);
        };
        let (inputs, typed) = mpsc::channel(INPUTS_MAX);
        state.inputs = Some(inputs);
        let terminal = state.terminal;
        session.channel_success(channel)?;
        let output = SessionOutput {
            handle: session.handle(),
            channel,
        };
        tokio::spawn(async move {
            let status =
                interactive_session::run(server, login, output.clone(), terminal, typed).await;
            output.end(status).await;
        });
        Ok(())
    }

    async fn subsystem_request(
        &mut self,
        channel: ChannelId,
        name: &str,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        self.refuse(format_args!("the subsystem {}", quoted(name)))?;
        session.channel_failure(channel)
    }

    async fn data(
        &mut self,
        channel: ChannelId,
        data: &[u8],
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.input(channel, Input::Bytes(data.to_vec())).await
    }

    async fn channel_eof(
        &mut self,
        channel: ChannelId,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.input(channel, Input::End).await
    }

    async fn channel_close(
        &mut self,
        channel: ChannelId,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        // An interactive session ends when its inputs end.
        self.sessions.remove(&channel);
        Ok(())
    }
}

/// Runs one command and writes its answer. Returns the exit status.
async fn run_command(
    server: &Server,
    login: &Login,
    output: &SessionOutput,
    command: Result<CommandLine, String>,
    terminal: bool,
) -> u8 {
    let command = match command {
        Ok(command) => command,
        Err(why) => {
            let text = format!("trousseau: {why}\n");
            output.show(2, &text, terminal).await;
            return 2;
        }
    };
    if command.words == ["help"] {
        output.show(0, &verbs::help(login.role), terminal).await;
        return 0;
    }
    let mut answer = login.run(&server.console, command).await;
    while let Some(piece) = answer.next().await {
        output.show(piece.status, &piece.text, terminal).await;
        if !piece.more {
            return piece.status;
        }
    }
    1
}

/// Refuses a method and names public keys as the only one.
fn only_keys() -> Auth {
    Auth::Reject {
        proceed_with_methods: Some(MethodSet::from(&[russh::MethodKind::PublicKey][..])),
        partial_success: false,
    }
}
