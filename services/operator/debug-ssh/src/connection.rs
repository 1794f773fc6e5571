//! One SSH connection. Public key login and command sessions are supported; every other SSH feature
//! is refused and logged.

use crate::Server;
use crate::command_line::CommandLine;
use crate::config_upload;
use crate::connection_limits::ConnectionSlot;
use crate::context_session;
use crate::interactive_session::{self, INPUTS_MAX, Input};
use crate::keys::{self, KeyStatus};
use crate::login::{Login, quoted, quoted_command};
use crate::session_output::SessionOutput;
use crate::{system_upload, user_import};
use protocol::roles::Role;
use russh::keys::{Certificate, PublicKey};
use russh::server::{
    Auth, ChannelOpenHandle, Handler, Msg, PublicKeyOffer, Response, Session, VerifiedPublicKey,
};
use russh::{Channel, ChannelId, ChannelOpenFailure, MethodSet, Pty};
use ssh_tunnel::SESSION_COMMAND;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{mpsc, oneshot};

/// The maximum number of keys that a client may offer on one connection.
const KEYS_OFFERED_MAX: u32 = 8;
/// The maximum number of sessions at a time on one connection (OpenSSH's ControlMaster opens
/// several).
const SESSIONS_MAX: usize = 4;
/// After this many refusals the connection ends, so that a client cannot flood the log.
const REFUSALS_MAX: u32 = 32;
/// The SSH channel window of an upload. It needs no memory here: unread input stays in the socket.
const UPLOAD_WINDOW_BYTES: u32 = 4 << 20;

/// One SSH connection.
pub(crate) struct SshConnection {
    server: Arc<Server>,
    peer: SocketAddr,
    slot: ConnectionSlot,
    /// Shared with the [`LoginGuard`](crate::login_guard::LoginGuard).
    logged_in: Arc<AtomicBool>,
    login: Option<Login>,
    /// The fingerprint of the last offered key, for the log.
    fingerprint: String,
    keys_offered: u32,
    refusals: u32,
    sessions: HashMap<ChannelId, SessionState>,
}

/// One session of a connection.
#[derive(Default)]
struct SessionState {
    /// The terminal's width, if one was requested.
    terminal: Option<u32>,
    /// Sends to the interactive session or the upload, if there is one.
    inputs: Option<mpsc::Sender<Input>>,
    /// The input is a file, so a full queue applies backpressure to the client.
    is_upload: bool,
    /// The client has requested a command or an interactive session.
    started: bool,
    /// Dropped with the session, which tells its command that the client has left.
    presence: Option<oneshot::Sender<()>>,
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
    fn refuse(&mut self, what: impl std::fmt::Display) -> Result<(), russh::Error> {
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

    /// The role of a key. A key without a role is refused.
    fn role_of(&mut self, user: &str, key: &PublicKey) -> Result<Option<Role>, russh::Error> {
        self.fingerprint = keys::fingerprint(key);
        let why = match self.server.authorized_keys.status(key) {
            KeyStatus::Authorized(role) => return Ok(Some(role)),
            KeyStatus::NoRole => "the key has no role",
            KeyStatus::Unknown => "the key is not authorised",
        };
        self.refuse(format!("{why} (as {})", quoted(user)))?;
        Ok(None)
    }

    fn login(&self) -> Result<&Login, russh::Error> {
        self.login.as_ref().ok_or(russh::Error::NotAuthenticated)
    }

    /// Begins a command or an interactive session on this channel; `None` if one has already
    /// started.
    fn begin(&mut self, channel: ChannelId) -> Option<&mut SessionState> {
        let session = self.sessions.get_mut(&channel)?;
        let started = std::mem::replace(&mut session.started, true);
        (!started).then_some(session)
    }

    async fn input(&mut self, channel: ChannelId, input: Input) -> Result<(), russh::Error> {
        let Some(session) = self.sessions.get(&channel) else {
            return Ok(());
        };
        let Some(inputs) = &session.inputs else {
            return Ok(());
        };
        if session.is_upload {
            // Sending fails only if the upload has already ended.
            let _ = inputs.send(input).await;
            return Ok(());
        }
        match inputs.try_send(input) {
            // Blocking here would also stall this connection's responses.
            Err(mpsc::error::TrySendError::Full(_)) => {
                self.refuse(format!(
                    "more than {INPUTS_MAX} inputs while a command runs"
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
        // Clients begin with this method to learn which methods are supported.
        Ok(require_public_key())
    }

    async fn auth_password(&mut self, user: &str, _: &str) -> Result<Auth, Self::Error> {
        self.refuse(format!("a password (as {})", quoted(user)))?;
        Ok(require_public_key())
    }

    async fn auth_keyboard_interactive<'a>(
        &'a mut self,
        user: &str,
        _: &str,
        _: Option<Response<'a>>,
    ) -> Result<Auth, Self::Error> {
        self.refuse(format!("keyboard-interactive (as {})", quoted(user)))?;
        Ok(require_public_key())
    }

    async fn auth_publickey_offered(
        &mut self,
        user: &str,
        offer: PublicKeyOffer<'_>,
    ) -> Result<Auth, Self::Error> {
        self.keys_offered += 1;
        if self.keys_offered > KEYS_OFFERED_MAX {
            self.refuse(format!(
                "more than {KEYS_OFFERED_MAX} keys on one connection"
            ))?;
            return Err(russh::Error::Disconnect);
        }
        if !keys::is_strong(offer.algorithm) {
            self.fingerprint = keys::fingerprint(offer.public_key);
            self.refuse(format!("the signature algorithm {}", offer.algorithm))?;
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
        self.refuse(format!("a certificate (as {})", quoted(user)))?;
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
            self.refuse(format!(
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
        self.refuse("an X11 channel")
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
        self.refuse(format!("forwarding to {} port {port}", quoted(host)))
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
        self.refuse(format!("forwarding from {} port {port}", quoted(host)))
    }

    async fn channel_open_direct_streamlocal(
        &mut self,
        _: Channel<Msg>,
        path: &str,
        _: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.refuse(format!("forwarding to the socket {}", quoted(path)))
    }

    async fn tcpip_forward(
        &mut self,
        address: &str,
        port: &mut u32,
        _: &mut Session,
    ) -> Result<bool, Self::Error> {
        self.refuse(format!(
            "remote forwarding of {} port {port}",
            quoted(address)
        ))?;
        Ok(false)
    }

    async fn streamlocal_forward(
        &mut self,
        path: &str,
        _: &mut Session,
    ) -> Result<bool, Self::Error> {
        self.refuse(format!("remote forwarding of socket {}", quoted(path)))?;
        Ok(false)
    }

    async fn agent_request(&mut self, _: ChannelId, _: &mut Session) -> Result<bool, Self::Error> {
        self.refuse("agent forwarding")?;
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
        self.refuse("X11 forwarding")?;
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
        self.refuse(format!("the environment variable {}", quoted(name)))?;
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
        match self.sessions.get_mut(&channel).filter(|one| !one.started) {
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
        let output = SessionOutput::new(session, channel, state.terminal.is_some());
        let parsed = match std::str::from_utf8(command) {
            Ok(line) => CommandLine::parse(line),
            Err(_) => Err("command is not valid UTF-8".to_owned()),
        };
        let (presence, departure) = oneshot::channel();
        state.presence = Some(presence);
        let mut uploaded = None;
        if let Ok(line) = &parsed
            && (line.is(&["install"])
                || line.is(&["server", "upload"])
                || line.is(&[SESSION_COMMAND])
                || (system_upload::is_for_job(line) && state.terminal.is_none())
                || user_import::is_wanted(line)
                || config_upload::is_wanted(line))
        {
            let (inputs, received) = mpsc::channel(system_upload::INPUTS_MAX);
            (state.inputs, state.is_upload) = (Some(inputs), true);
            uploaded = Some(received);
        }
        session.channel_success(channel)?;
        if let Err(why) = &parsed {
            let command = String::from_utf8_lossy(command);
            self.refuse(format!("{}: {why}", quoted_command(&command)))?;
        }
        let server = self.server.clone();
        tokio::spawn(async move {
            let status = match (uploaded, parsed) {
                (Some(inputs), Ok(line)) if line.is(&[SESSION_COMMAND]) => {
                    context_session::run(&server, &login, &output, inputs).await;
                    0
                }
                (Some(inputs), Ok(line)) if config_upload::is_wanted(&line) => {
                    match config_upload::read(inputs).await {
                        Ok(text) => run_command(&server, &login, &output, line, Some(text)).await,
                        Err(why) => output.usage_error(&why).await,
                    }
                }
                (Some(inputs), Ok(line)) if user_import::is_wanted(&line) => {
                    match user_import::run(&server.console, &login, &line, inputs).await {
                        Ok(text) => output.show(0, &text).await,
                        Err(failure) => output.show(failure.status, &failure.text).await,
                    }
                }
                (Some(inputs), Ok(line)) if system_upload::is_for_job(&line) => {
                    run_with_file(&server, &login, &output, line, inputs, departure).await
                }
                (Some(inputs), Ok(line)) => {
                    let outcome = system_upload::run(&server.console, &login, &line, inputs).await;
                    output.show(outcome.status, &outcome.text).await
                }
                (None, Ok(line)) => tokio::select! {
                    status = run_command(&server, &login, &output, line, None) => status,
                    _ = departure => return,
                },
                (_, Err(why)) => output.usage_error(&why).await,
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
        let output = SessionOutput::new(session, channel, terminal.is_some());
        session.channel_success(channel)?;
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
        self.refuse(format!("the subsystem {}", quoted(name)))?;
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

    fn adjust_window(&mut self, channel: ChannelId, current: u32) -> u32 {
        match self.sessions.get(&channel) {
            Some(session) if session.is_upload => UPLOAD_WINDOW_BYTES,
            _ => current,
        }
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

/// Runs one command and writes its response. Returns the exit status.
async fn run_command(
    server: &Server,
    login: &Login,
    output: &SessionOutput,
    command: CommandLine,
    input: Option<String>,
) -> u8 {
    let mut answer = login.run(&server.console, command, input).await;
    while let Some(chunk) = answer.next().await {
        output.show(chunk.status, &chunk.text).await;
        if !chunk.more {
            return chunk.status;
        }
    }
    1
}

/// Uploads the client's standard input, and runs a command with the file's hash as its input.
async fn run_with_file(
    server: &Server,
    login: &Login,
    output: &SessionOutput,
    command: CommandLine,
    inputs: mpsc::Receiver<Input>,
    departure: oneshot::Receiver<()>,
) -> u8 {
    // Concurrently, because the connection writes nothing while the queue of inputs is full.
    let (_, file) = tokio::join!(
        output.show(1, "Reading the file from standard input.\n"),
        system_upload::send_file(&server.console, login, inputs)
    );
    let (length, hash) = match file {
        Ok((length, hash)) => (length, (length > 0).then_some(hash)),
        Err(failure) => return output.show(failure.status, &failure.text).await,
    };
    let status = tokio::select! {
        status = run_command(server, login, output, command, hash) => status,
        _ = departure => 1,
    };
    if status != 0 {
        system_upload::cancel(&server.console, login, length).await;
    }
    status
}

/// Rejects an authentication method and advertises `publickey` as the only alternative.
fn require_public_key() -> Auth {
    Auth::Reject {
        proceed_with_methods: Some(MethodSet::from(&[russh::MethodKind::PublicKey][..])),
        partial_success: false,
    }
}
