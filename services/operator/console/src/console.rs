//! Runs commands: parses them, checks the operator's role, and queries the services that have the
//! data. Arguments from an operator are untrusted: their number and length are bounded.

mod optional;
mod read_only;

pub use optional::{optional_with_timeout, track_timeouts};
pub use read_only::{Grants, Query, ReadOnlyConsole, ReadScope};

use crate::audit::{AuditLog, Ring};
use crate::caller::{Caller, CallingUser};
use crate::commands::Command;
use crate::config;
use crate::report::{Answer, CommandError, of_rejection};
use crate::rollout::Rollout;
use crate::withdrawal::RolledOut;
use clap::{ArgMatches, FromArgMatches};
use command_syntax::{Access, Parsed, Place, Spellings, word_before_secrets};
use manifests::{Destinations, Policy};
use protocol::Conversation;
use protocol::inspect::{
    INPUT_BYTES_MAX, Inspect, InspectAnswer, InspectCall, OperatorCommand, SECRET_ARGUMENTS,
    WORD_BYTES_MAX, WORDS_MAX,
};
use protocol::metadata::{Call, Request, request, scope};
use read_only::metadata_links;
use runtime::{AbuseReports, Bus, CallError, Link};
use std::cell::RefCell;
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use tokio::sync::RwLock;

/// The commands of the application that runs on the platform.
#[derive(Clone, Copy)]
pub struct Application {
    /// Adds their definitions to the platform's: [`command_syntax::extend`]. An application can
    /// replace a command, to add its own options and output fields.
    pub extend: fn(&clap::Command) -> clap::Command,
    /// Runs a parsed command. Returns `None` if the platform should run it instead.
    pub run:
        for<'a> fn(&'a Console, &'a Caller, &'a ArgMatches, &'a OperatorCommand) -> Running<'a>,
}

impl Application {
    /// The definitions of all commands of a node. They are built for each use, so that an idle node
    /// does not keep them in memory.
    pub fn definitions(&self) -> clap::Command {
        let platform = command_syntax::extend::<Command>(&clap::Command::new(""));
        (self.extend)(&platform)
            .about("Operate this node and its cluster")
            .add(Spellings {
                place: Place::Node,
                forwarded: app_commands::Command::remote_definitions,
            })
    }
}

/// A running command.
pub type Running<'a> = Pin<Box<dyn Future<Output = Option<Answer>> + 'a>>;

/// The processes that supervise others.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Supervisor {
    /// Supervises the platform's daemons, and reports the node's state.
    Init,
    /// Supervises the installed servers.
    AppSpawner,
    /// Supervises all other services.
    Orchestrator,
}

/// The way by which a command has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entrance {
    /// The control socket, or ssh.
    Terminal,
    WebConsole,
}

/// The context in which commands run: a [`ReadOnlyConsole`], and the calls that change something.
pub struct Console {
    pub(crate) bus: Bus,
    read_only: ReadOnlyConsole,
    pub(crate) audit: AuditLog,
    /// Abuse reporting for logins that the application authenticates.
    pub abuse: AbuseReports,
    /// Each command holds a read lock until its response is sent.
    pub(crate) in_flight: RwLock<()>,
    pub(crate) rollout: Rollout,
    pub(crate) rolled_out: RolledOut,
    pub(crate) upload: RefCell<Option<Box<crate::upload::Upload>>>,
    /// See [`crate::apps::reserve`].
    pub(crate) app_command: tokio::sync::Mutex<()>,
    pub(crate) tunnels: crate::tunnels::Tunnels,
    /// Applies the cluster's settings to this node.
    pub settings: crate::cluster_settings::Follower,
    application: Application,
}

impl Console {
    pub(crate) fn new(
        bus: Bus,
        policy: Policy,
        addresses: Destinations,
        audit: AuditLog,
        application: Application,
    ) -> Self {
        let scopes = scope::OPERATOR.into_iter().chain([scope::PUBLIC_OBJECTS]);
        let rollout = Rollout::default();
        Self {
            read_only: ReadOnlyConsole::new(&bus, Grants { policy, addresses }, scopes, &rollout),
            bus,
            audit,
            abuse: AbuseReports::default(),
            in_flight: RwLock::default(),
            rollout,
            rolled_out: RolledOut::default(),
            upload: Default::default(),
            app_command: Default::default(),
            tunnels: Default::default(),
            settings: Default::default(),
            application,
        }
    }

    /// The context of commands in `self-service`: its scopes of metadata, no manifests and no audit
    /// log. The bus refuses its calls to supervisors.
    pub fn for_self_service(bus: Bus, application: Application) -> Result<Self, crate::Error> {
        let policy = Policy::parse([]).map_err(crate::Error::Manifest)?;
        let (addresses, audit) = (Destinations::default(), AuditLog::new(None));
        let links = metadata_links(&bus, [scope::SELF_SERVICE, scope::PUBLIC_OBJECTS]);
        let mut console = Self::new(bus, policy, addresses, audit, application);
        console.read_only.metadata = links;
        Ok(console)
    }

    /// Runs a command for the operator `name`. Returns its exit status and its text.
    pub(crate) async fn run(&self, name: &str, command: &OperatorCommand) -> (u8, String) {
        let answer = self.execute(name, None, Entrance::Terminal, command).await;
        CommandError::render(answer, command.json)
    }

    /// Runs an operator's command from the web console, within the role that the command states.
    /// `name` is the caller in the audit log.
    pub async fn answer(
        &self,
        name: &str,
        user: Option<CallingUser>,
        command: &OperatorCommand,
    ) -> Answer {
        self.execute(name, user, Entrance::WebConsole, command)
            .await
    }

    /// Records in the audit log that an authenticated caller may not run a command.
    pub fn audit_denial(&self, caller: &str, words: &[String]) {
        let words = Place::Node.resolve(words);
        let mut words = Vec::from_iter(words.iter().take(WORDS_MAX).map(String::as_str));
        words.truncate(word_before_secrets(&words).map_or(WORDS_MAX, |at| at + 1));
        self.audit.deny(caller, &words, runtime::since_boot_ms());
    }

    /// Runs a command, and adds it to the audit log if it can change something.
    async fn execute(
        &self,
        name: &str,
        user: Option<CallingUser>,
        entrance: Entrance,
        command: &OperatorCommand,
    ) -> Answer {
        let input = command.input.as_deref();
        check_bounds(&command.words, input)?;
        let definitions = self.application.definitions();
        let parsed = match command_syntax::parse(&definitions, &command.words, command.role) {
            Ok(parsed) => parsed,
            Err(rejection) => return of_rejection(rejection),
        };
        drop(definitions);
        let Parsed {
            matches,
            path,
            access,
            ..
        } = parsed;
        if access.role() > command.role {
            self.audit_denial(name, &command.words);
            return Err(CommandError::Failed(format!(
                "`{}` requires the {} role; this key has the {} role",
                path.join(" "),
                access.role().as_str(),
                command.role.as_str()
            )));
        }
        // A `server` command logs the rights that it grants, and `config` reports its changes.
        let group = matches.subcommand_name().unwrap_or_default();
        let has_secrets = SECRET_ARGUMENTS.contains(&group);
        let words = Place::Node.resolve(&command.words);
        let audited = if has_secrets { &path } else { &words };
        let entry =
            (access == Access::Admin).then(|| self.audit.begin(Ring::Operators, name, audited));
        let caller = Caller::Operator(user);
        let answer = match (self.application.run)(self, &caller, &matches, command).await {
            Some(answer) => answer,
            None => match Command::from_arg_matches(&matches) {
                Ok(parsed) => parsed.run(self, entrance, command).await,
                Err(error) => Err(CommandError::Usage(error.to_string())),
            },
        };
        if let Some(mut entry) = entry {
            if group == "config" {
                entry.append(&config::audited_changes(&answer));
            }
            self.audit.end(entry, answer.is_ok());
        }
        answer
    }

    /// Calls a service of the application on a new connection, in a scope that this service's
    /// manifest grants. Retried if the response is lost.
    pub async fn call<C: Conversation>(
        &self,
        service: &'static str,
        scope: &'static str,
        call: &C::Call,
    ) -> Result<C::Answer, CommandError> {
        self.call_in_scope::<C>(service, scope, call).await
    }

    /// As [`Self::call`], but never retried.
    pub async fn call_without_retry<C: Conversation>(
        &self,
        service: &'static str,
        scope: &'static str,
        call: &C::Call,
    ) -> Result<C::Answer, CommandError> {
        let link = Link::<C>::in_scope(self.bus.clone(), service, scope);
        response(service, link.call(call).await)
    }

    /// Reads from metadata. Retried if the response is lost.
    pub async fn read<R: Request>(&self, request: R) -> Result<R::Reply, CommandError> {
        Ok(R::unpack(self.repeat(Call::from(request)).await?)?)
    }

    /// Whether this node has a copy of the registry, but no lease that proves that it is current.
    pub async fn lacks_registry_lease(&self) -> bool {
        let mut call = Call::from(request::Roster);
        call.revision = Call::LAST_COPY;
        let Ok(link) = self.metadata(&call) else {
            return false;
        };
        let answer = link.repeat(&call).await;
        let roster = answer.map(|(answer, _)| answer.result.and_then(request::Roster::unpack));
        matches!(roster, Ok(Ok(Some(_))))
    }

    /// Changes metadata. Never retried: if the response is lost, the change may have happened, and
    /// the error says so.
    pub async fn change<R: Request>(&self, request: R) -> Result<R::Reply, CommandError> {
        let call = Call::from(request);
        let answer = response("metadata", self.metadata(&call)?.call(&call).await)?;
        Ok(answer.result.and_then(R::unpack)?)
    }

    /// Calls init, or one of its system services. Never retried.
    pub async fn call_init(&self, call: InspectCall) -> Result<InspectAnswer, CommandError> {
        self.call_once(Supervisor::Init, call).await
    }

    /// Queries a supervisor. Retried if the response is lost.
    pub(crate) async fn inspect(
        &self,
        supervisor: Supervisor,
        call: InspectCall,
    ) -> Result<InspectAnswer, CommandError> {
        self.call_owner(supervisor, &call, Link::repeat).await
    }

    /// Sends a supervisor a call that is not safe to repeat. Never retried.
    pub(crate) async fn call_once(
        &self,
        supervisor: Supervisor,
        call: InspectCall,
    ) -> Result<InspectAnswer, CommandError> {
        self.call_owner(supervisor, &call, Link::call).await
    }

    /// Has `send` make the call on the link to its system service, or else to `supervisor`.
    async fn call_owner(
        &self,
        supervisor: Supervisor,
        call: &InspectCall,
        send: impl AsyncFnOnce(&Link<Inspect>, &InspectCall) -> InspectResult,
    ) -> Result<InspectAnswer, CommandError> {
        let (link, name) = match call.scope() {
            Inspect::NAME | protocol::inspect::scope::STATUS => self.supervisor(supervisor),
            scope => (&self.system_service(call), scope),
        };
        inspect_response(name, send(link, call).await)
    }

    /// A new link to the system service that serves `call`. It keeps that service running.
    pub(crate) fn system_service(&self, call: &InspectCall) -> Link<Inspect> {
        Link::in_scope(self.bus.clone(), "init", call.scope())
    }

    /// The supervisor of `service`.
    pub(crate) async fn supervisor_of(&self, service: &str) -> Result<Supervisor, CommandError> {
        if service == "init" {
            let error = "init has no supervisor; `trousseau logs` shows its log";
            return Err(CommandError::Failed(error.into()));
        }
        let call = InspectCall::Services;
        let InspectAnswer::Services(daemons) = self.inspect(Supervisor::Init, call).await? else {
            return Err(CommandError::Mismatch("init"));
        };
        let grants = self.grants();
        let is_server = grants
            .policy
            .get(service)
            .is_some_and(|one| one.tree.is_some() || one.helper);
        Ok(match daemons.iter().any(|daemon| daemon.name == service) {
            true => Supervisor::Init,
            false if is_server => Supervisor::AppSpawner,
            false => Supervisor::Orchestrator,
        })
    }
}

impl Deref for Console {
    type Target = ReadOnlyConsole;

    fn deref(&self) -> &ReadOnlyConsole {
        &self.read_only
    }
}

/// Refuses a command that is too large.
pub(crate) fn check_bounds(words: &[String], input: Option<&str>) -> Result<(), CommandError> {
    if words.len() > WORDS_MAX || words.iter().any(|word| word.len() > WORD_BYTES_MAX) {
        let error =
            format!("a command may have {WORDS_MAX} words of {WORD_BYTES_MAX} bytes at most");
        return Err(CommandError::Usage(error));
    }
    if input.is_some_and(|input| input.len() > INPUT_BYTES_MAX) {
        let error = format!("the file is larger than {INPUT_BYTES_MAX} bytes");
        return Err(CommandError::Usage(error));
    }
    Ok(())
}

type InspectResult = Result<(InspectAnswer, Vec<OwnedFd>), CallError>;

pub(crate) fn inspect_response(
    service: &str,
    result: InspectResult,
) -> Result<InspectAnswer, CommandError> {
    match response(service, result)? {
        InspectAnswer::Refused(reason) => Err(CommandError::Failed(reason)),
        InspectAnswer::Failed(reason) => Err(CommandError::Coded(reason)),
        answer => Ok(answer),
    }
}

/// Extracts a service's response, adding a troubleshooting hint to errors.
pub(crate) fn response<T>(
    service: &str,
    result: Result<(T, Vec<OwnedFd>), CallError>,
) -> Result<T, CommandError> {
    result.map(|(answer, _)| answer).map_err(|error| {
        let advice = match error {
            CallError::Lost => "the change may have been applied; check before you retry",
            _ => "see `trousseau service list` and `trousseau logs`",
        };
        CommandError::Failed(format!("{service}: {error}; {advice}"))
    })
}
