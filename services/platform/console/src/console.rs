//! Runs commands: checks the operator's role, then queries the services that have the data. Words
//! from an operator are untrusted: their number and length are bounded, and only the forms below
//! are accepted.

use crate::audit::{AuditLog, Caller};
use crate::report::{Answer, CommandError, Report};
use crate::{bans, can, cluster, install, logs, metrics, node, reconnect, schedule, status, trace};
use manifests::Destinations;
use manifests::Policy;
use protocol::inspect::{
    INPUT_BYTES_MAX, Inspect, InspectAnswer, InspectCall, Power, Verb, WORD_BYTES_MAX, WORDS_MAX,
};
use protocol::membership::{self, Membership};
use protocol::metadata::{Call, Metadata, Operation, Reply, scope};
use protocol::{Conversation, options, verbs};
use runtime::{AbuseReports, Bus, CallError, Link};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use tokio::sync::RwLock;

/// The commands of the application that runs on the platform: given the words and the file that
/// they name. `None`: not one of them. They are tried before the platform's own commands, so that
/// an application can add its facts to an answer of the platform.
pub type Commands = for<'a> fn(&'a Console, &'a [&'a str], Option<&'a str>) -> Running<'a>;

/// A command that runs.
pub type Running<'a> = Pin<Box<dyn Future<Output = Option<Answer>> + 'a>>;

/// The two processes that supervise others.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Supervisor {
    /// Supervises the platform's daemons, and knows the node.
    Init,
    /// Supervises all other services.
    Orchestrator,
}

/// Links to the services that have the data, and what the manifests declare.
pub struct Console {
    bus: Bus,
    init: Link<Inspect>,
    orchestrator: Link<Inspect>,
    pub(crate) membership: Link<Membership>,
    /// One for each scope that the operator needs.
    metadata: [(&'static str, Link<Metadata>); scope::OPERATOR.len()],
    /// The manifests of this node.
    pub policy: Policy,
    /// The addresses outside the cluster to which processes may be connected.
    pub(crate) addresses: Destinations,
    pub(crate) audit: AuditLog,
    /// For logins that the application checks.
    pub abuse: AbuseReports,
    /// Each command holds it for reading until its answer is sent.
    pub(crate) answering: RwLock<()>,
    application: Commands,
}

impl Console {
    pub(crate) fn new(
        bus: Bus,
        policy: Policy,
        addresses: Destinations,
        audit: AuditLog,
        application: Commands,
    ) -> Self {
        let metadata = |scope| (scope, Link::in_scope(bus.clone(), "metadata", scope));
        Self {
            metadata: scope::OPERATOR.map(metadata),
            init: Link::new(bus.clone(), "init"),
            orchestrator: Link::new(bus.clone(), "orchestrator"),
            membership: Link::in_scope(bus.clone(), "membership", membership::scope::MEMBERS),
            bus,
            policy,
            addresses,
            audit,
            abuse: AbuseReports::default(),
            answering: RwLock::default(),
            application,
        }
    }

    /// Runs a command of `caller`. Returns its exit status and its text.
    pub(crate) async fn run(&self, caller: &str, command: &Verb) -> (u8, String) {
        CommandError::render(
            self.answer(Caller::Operator(caller), command).await,
            command.json,
        )
    }

    /// Runs a command, and adds it to the audit log if it can change something.
    pub async fn answer(&self, caller: Caller<'_>, command: &Verb) -> Answer {
        let mut words = command.words.iter();
        if command.words.len() > WORDS_MAX || words.any(|word| word.len() > WORD_BYTES_MAX) {
            let error =
                format!("more than {WORDS_MAX} words, or one longer than {WORD_BYTES_MAX} bytes");
            return Err(CommandError::Usage(error));
        }
        let input = command.input.as_deref();
        if input.is_some_and(|input| input.len() > INPUT_BYTES_MAX) {
            let error = format!("a file of more than {INPUT_BYTES_MAX} bytes");
            return Err(CommandError::Usage(error));
        }
        let words: Vec<&str> = command.words.iter().map(String::as_str).collect();
        let form = verbs::find(&words).ok_or_else(|| usage_error(&words))?;
        if form.role > command.role {
            return Err(CommandError::Failed(format!(
                "`{}` needs a key of the role {}; this one has the role {}",
                form.words.join(" "),
                form.role.as_str(),
                command.role.as_str()
            )));
        }
        options::check_repeats(&words, |option| form.takes_one_value(option))
            .map_err(CommandError::Usage)?;
        // A system arrives in hundreds of pieces, and its last command has no input.
        let is_piece = form.words == ["install"] && input.is_some();
        // The options of a server can contain passwords. Its command logs the rights itself.
        let audited = words
            .get(..2)
            .filter(|_| form.words == ["server"])
            .unwrap_or(&words);
        let entry = (form.changes && !is_piece).then(|| self.audit.begin(caller, audited));
        let answer = match (self.application)(self, &words, input).await {
            Some(answer) => answer,
            None => self.run_own(&words, input).await,
        };
        if let Some(entry) = entry {
            self.audit.end(entry, answer.is_ok());
        }
        answer
    }

    /// The platform's own commands.
    async fn run_own(&self, words: &[&str], input: Option<&str>) -> Answer {
        match words {
            ["status"] => Ok(status::of_node(self).await?.report()),
            ["members"] => cluster::members(self).await,
            ["invite", options @ ..] => cluster::invite(self, options).await,
            ["node", words @ ..] => cluster::node(self, words).await,
            ["cluster", "reconnect", words @ ..] => reconnect::reconnect(self, words).await,
            ["ban", words @ ..] => bans::ban(self, words).await,
            ["services"] => node::services(self).await,
            ["caps"] => node::caps(self).await,
            ["caps", "--can", from, to] => can::reach(&self.policy, from, to),
            ["fds"] => node::descriptors(self, None).await,
            ["fds", service] => node::descriptors(self, Some(service)).await,
            ["logs", options @ ..] => logs::logs(self, options).await,
            ["note", _, ..] => Ok(Report::Done(
                "noted".into(),
                serde_json::json!({"noted": true}),
            )),
            ["metrics"] => metrics::metrics(self).await,
            ["trace", service, options @ ..] => trace::trace(self, service, options).await,
            ["restart", "--rolling"] => schedule::restart(self).await,
            ["restart", "--node"] => node::restart_node(self).await,
            ["upgrade"] => schedule::upgrade(self).await,
            ["install", words @ ..] => install::install(self, words, input).await,
            ["server", words @ ..] => install::server(self, words).await,
            ["restart", service] => node::restart(self, service).await,
            ["poweroff"] => node::power(self, Power::Off).await,
            ["reboot"] => node::power(self, Power::Reboot).await,
            words => Err(usage_error(words)),
        }
    }

    /// A link to a service of the application, in the scope that this service's manifest is
    /// granted.
    pub fn link<C: Conversation>(&self, service: &'static str, scope: &'static str) -> Link<C> {
        Link::in_scope(self.bus.clone(), service, scope)
    }

    /// Reads from metadata. Retried if the response is lost.
    pub async fn read(&self, operation: Operation) -> Result<Reply, CommandError> {
        let call = Call::from(operation);
        let answered = self.metadata(&call)?.repeat(&call).await;
        let (answer, _) = answered.map_err(|error| no_answer("metadata", &error))?;
        answer
            .result
            .map_err(|error| CommandError::Failed(error.to_string()))
    }

    /// Changes metadata. Never retried: if the response is lost, the change may have happened, and
    /// the error says so.
    pub async fn change(&self, operation: impl Into<Operation>) -> Result<Reply, CommandError> {
        let call = Call::from(operation.into());
        let answered = self.metadata(&call)?.call(&call).await;
        let (answer, _) = answered.map_err(|error| no_answer("metadata", &error))?;
        answer
            .result
            .map_err(|error| CommandError::Failed(error.to_string()))
    }

    /// The link whose scope has this call.
    fn metadata(&self, call: &Call) -> Result<&Link<Metadata>, CommandError> {
        let mut links = self.metadata.iter();
        let link = links.find(|(scope, _)| Metadata::is_in_scope(scope, call));
        let link = link.map(|(_, link)| link);
        link.ok_or_else(|| {
            CommandError::Failed("metadata does not grant this to the operator".into())
        })
    }

    /// Queries a supervisor. Retried if the response is lost.
    pub(crate) async fn inspect(
        &self,
        supervisor: Supervisor,
        call: InspectCall,
    ) -> Result<InspectAnswer, CommandError> {
        let (link, name) = self.supervisor(supervisor);
        answer_of(name, link.repeat(&call).await)
    }

    /// Has a supervisor do something that must not happen twice. Never retried.
    pub(crate) async fn order(
        &self,
        supervisor: Supervisor,
        call: InspectCall,
    ) -> Result<InspectAnswer, CommandError> {
        let (link, name) = self.supervisor(supervisor);
        answer_of(name, link.call(&call).await)
    }

    /// The supervisor of `service`.
    pub(crate) async fn supervisor_of(&self, service: &str) -> Result<Supervisor, CommandError> {
        if service == "init" {
            let error = "init is the first process, and no other process supervises it; `trousseau logs` shows its log";
            return Err(CommandError::Failed(error.into()));
        }
        let call = InspectCall::Services;
        let InspectAnswer::Services(daemons) = self.inspect(Supervisor::Init, call).await? else {
            return Err(unexpected_answer("init"));
        };
        Ok(match daemons.iter().any(|daemon| daemon.name == service) {
            true => Supervisor::Init,
            false => Supervisor::Orchestrator,
        })
    }

    fn supervisor(&self, supervisor: Supervisor) -> (&Link<Inspect>, &'static str) {
        match supervisor {
            Supervisor::Init => (&self.init, "init"),
            Supervisor::Orchestrator => (&self.orchestrator, "orchestrator"),
        }
    }
}

/// The error for words that are not a command, or are an incomplete one.
fn usage_error(words: &[&str]) -> CommandError {
    let mut known: Vec<&str> = verbs::VERBS
        .iter()
        .filter(|form| !form.about.is_empty())
        .filter_map(|form| form.words.first().copied())
        .collect();
    known.dedup();
    let known = known.join(", ");
    CommandError::Usage(match words {
        [] => format!("no verb; use one of {known}"),
        [verb, ..] => match verbs::find(words).map(|form| (form.words.join(" "), form.rest)) {
            None => format!("`{verb}` is not a verb; use one of {known}"),
            Some((form, "")) => format!("usage: {form}"),
            Some((form, rest)) => format!("usage: {form} {rest}"),
        },
    })
}

fn answer_of(
    service: &str,
    result: Result<(InspectAnswer, Vec<OwnedFd>), CallError>,
) -> Result<InspectAnswer, CommandError> {
    match result {
        Ok((InspectAnswer::Refused(reason), _)) => Err(CommandError::Failed(reason)),
        Ok((answer, _)) => Ok(answer),
        Err(error) => Err(no_answer(service, &error)),
    }
}

/// The error for a service that did not respond.
pub fn no_answer(service: &str, error: &CallError) -> CommandError {
    let advice = match error {
        CallError::Lost => "; it may have happened: check, and repeat the command if it has not",
        _ => "; see `trousseau services` and `trousseau logs`",
    };
    CommandError::Failed(format!("{service}: {error}{advice}"))
}

/// The error for a response that does not match the call, which means that the two programs are
/// from different builds.
pub fn unexpected_answer(service: &str) -> CommandError {
    CommandError::Failed(format!(
        "unexpected answer from {service}: are all processes of the same build?"
    ))
}
