//! Verifies commands that an access key has signed ([`protocol::signed`]). A command runs here only
//! if the key's role includes it. Otherwise `self-service` decides on it: see [`confined`].

mod audiences;
mod challenges;
pub mod confined;
mod whoami;

use crate::access_keys::authorize;
use crate::commands::APPLICATION;
use crate::roles;
use crate::web_console::{self, limits, quorum::no_quorum};
use challenges::Challenges;
use command_syntax::{Access, Audience, Parsed, Rejection};
use console::report::{Answer, CommandError, Report};
use console::{CallingUser, Console, ReadOnlyConsole};
use hmac::{Hmac, KeyInit, Mac};
use protocol::bans::Reason::FailedLogins;
use protocol::inspect::{OperatorCommand, SIGNED};
use protocol::message;
use protocol::message::Message;
use protocol::metadata::{AccessKey, KeyUser, MetadataError};
use protocol::roles::Role;
use protocol::self_service::UserCommand;
use protocol::signed::{KEY_PREFIX, SignedAnswer, SignedCommand};
use serde_json::{Value, json};
use sha2::Sha256;
use std::cell::RefCell;

thread_local! {
    static CHALLENGES: RefCell<Challenges> = RefCell::default();
}

/// A key whose signature is verified.
struct Signer {
    key: AccessKey,
    user: Option<KeyUser>,
    role: Option<Role>,
    /// Whether the key has a policy. A policy replaces the key's rights and grants no commands.
    has_policy: bool,
}

/// `signed [SIGNATURE ADDRESS]`.
pub(crate) async fn run(console: &Console, arguments: &[String], input: Option<&str>) -> Answer {
    let fresh: [u8; 16] = runtime::random();
    let now_ms = runtime::since_boot_ms();
    let challenge = CHALLENGES.with_borrow_mut(|all| all.current(now_ms, hex::encode(fresh)));
    let text = input.unwrap_or_default();
    let command = serde_json::from_str::<SignedCommand>(text).ok();
    let command = command.filter(|one| CHALLENGES.with_borrow(|all| all.is_valid(&one.challenge)));
    let answer = match (arguments, command) {
        ([signature, address], Some(command)) => {
            let verified = verify(console, &command, text, signature).await?;
            match (&verified, address.parse()) {
                (Ok(Signer { role: Some(_), .. }), Ok(address)) => console.abuse.logged_in(address),
                (Err(why), Ok(address)) if *why == wrong_key() => {
                    console.abuse.count(address, FailedLogins)
                }
                _ => {}
            }
            match verified {
                Ok(signer)
                    if !web_console::has_quorum() && !signer.may_use_last_copy(&command.words) =>
                {
                    SignedAnswer::Failed(no_quorum())
                }
                Ok(signer) => signer.run(console, command, address).await?,
                Err(why) => SignedAnswer::Denied(why),
            }
        }
        _ => SignedAnswer::Challenge(challenge),
    };
    Ok(Report::Facts(match answer {
        SignedAnswer::Failed(why) => json!({"failed": why.as_str(), "coded": why.coded()}),
        SignedAnswer::Denied(why) => json!({"denied": why.as_str(), "coded": why.coded()}),
        answer => json!(answer),
    }))
}

fn parse(words: &[String]) -> Result<Parsed, Rejection> {
    command_syntax::parse(&APPLICATION.definitions(), words, Role::Admin)
}

/// Whether an operator has signed `text`, and its command can run without a quorum.
pub(crate) async fn is_operators_read(
    console: &Console,
    command: &SignedCommand,
    text: &str,
    signature: &str,
) -> bool {
    let signer = ReadOnlyConsole::with_last_copy(identify(console, command, text, signature)).await;
    matches!(signer, Ok(Some(signer)) if signer.may_use_last_copy(&command.words))
}

/// The key that has signed `text`; `None` if the key or the signature is wrong.
async fn identify(
    console: &Console,
    command: &SignedCommand,
    text: &str,
    signature: &str,
) -> Result<Option<Signer>, CommandError> {
    let found = match authorize(console, Some(&command.access_key), None).await {
        Err(CommandError::Metadata(MetadataError::NoSuchAccessKey)) => return Ok(None),
        found => found?,
    };
    let signature = hex::decode(signature).unwrap_or_default();
    let has_signed = |key: &AccessKey| {
        let mac =
            Hmac::<Sha256>::new_from_slice(format!("{KEY_PREFIX}{}", key.secret_key).as_bytes());
        mac.is_ok_and(|mac| mac.chain_update(text).verify_slice(&signature).is_ok())
    };
    let Some(key) = found.key.filter(has_signed) else {
        return Ok(None);
    };
    let has_policy = found.documents.key_policy.is_some();
    let role = match &found.user {
        Some(user) => user.role,
        None if key.root => (!has_policy).then_some(Role::Admin),
        // A cluster has no vault while any node still runs the first release.
        None => {
            let roles = roles::all(console).await;
            roles.unwrap_or_default().remove(&key.access_key)
        }
    };
    Ok(Some(Signer {
        key,
        user: found.user,
        role,
        has_policy,
    }))
}

/// Accepts a signature once. Returns its key, or why the command is denied.
async fn verify(
    console: &Console,
    command: &SignedCommand,
    text: &str,
    signature: &str,
) -> Result<Result<Signer, Message>, CommandError> {
    let Some(signer) = identify(console, command, text, signature).await? else {
        return Ok(Err(wrong_key()));
    };
    let (key, signature) = (&signer.key, hex::decode(signature).unwrap_or_default());
    let limit = match signer.role {
        Some(Role::Admin) => challenges::ADMIN_COMMANDS_MAX,
        _ => challenges::COMMANDS_MAX,
    };
    let account = challenges::account_of(&key.access_key, signer.user.as_ref());
    let used_signatures = CHALLENGES
        .with_borrow_mut(|all| all.mark_used(&command.challenge, &account, signature, limit));
    if let Err(why) = used_signatures {
        return Ok(Err(why));
    }
    if web_console::has_quorum() {
        crate::key_uses::note(console, &key.access_key).await;
    }
    Ok(Ok(signer))
}

fn to_signed(answer: Answer) -> SignedAnswer<Value, Message> {
    match answer {
        Ok(report) => SignedAnswer::Done(report.into_json()),
        Err(error) => SignedAnswer::Failed(error.message()),
    }
}

impl Signer {
    async fn run(
        &self,
        console: &Console,
        signed: SignedCommand,
        address: &str,
    ) -> Result<SignedAnswer<Value, Message>, CommandError> {
        let name = self.describe(address);
        // This process parses only the arguments of operators.
        let Some(role) = self.role else {
            return self.pass_on(console, &name, signed).await;
        };
        if signed.words == ["whoami"] {
            return self.whoami(console).await.map(SignedAnswer::Done);
        }
        if let Ok(parsed) = parse(&signed.words) {
            let has_role = parsed.access.role() <= role;
            if !has_role && parsed.audience != Audience::Operators {
                return self.pass_on(console, &name, signed).await;
            }
            // `trace` would occupy one of the `pages` service's few slots for a minute.
            let allowed = match has_role && parsed.path != [SIGNED] && parsed.path != ["trace"] {
                true => limits::check(console, &parsed, signed.input.is_some()).await,
                false => Err(self.denial()),
            };
            if let Err(why) = allowed {
                console.audit_denial(&name, &signed.words);
                return Ok(SignedAnswer::Denied(why));
            }
        }
        let command = OperatorCommand {
            words: signed.words,
            json: true,
            input: signed.input,
            role,
        };
        let answer = console.answer(&name, self.calling_user(), &command).await;
        Ok(to_signed(answer))
    }

    /// Leaves the command to `self-service`.
    async fn pass_on(
        &self,
        console: &Console,
        name: &str,
        signed: SignedCommand,
    ) -> Result<SignedAnswer<Value, Message>, CommandError> {
        let command = UserCommand {
            access_key: self.key.access_key.clone(),
            words: signed.words.clone(),
            input: signed.input,
            origins: web_console::origins(),
        };
        let Some(answer) = console.ask_self_service(name, command).await? else {
            console.audit_denial(name, &signed.words);
            return Ok(SignedAnswer::Denied(self.denial()));
        };
        Ok(to_signed(answer))
    }

    /// Without a quorum, only operators may run commands, and only those that read.
    fn may_use_last_copy(&self, words: &[String]) -> bool {
        let only_reads = || parse(words).is_ok_and(|parsed| parsed.access == Access::Inspect);
        self.role.is_some() && (words == ["whoami"] || only_reads())
    }

    fn calling_user(&self) -> Option<CallingUser> {
        self.user.as_ref().map(|user| CallingUser {
            name: user.name.clone(),
            access_key: self.key.access_key.clone(),
        })
    }

    /// The caller in the audit log.
    fn describe(&self, address: &str) -> String {
        let (name, access_key) = (&self.key.name, &self.key.access_key);
        match &self.user {
            None => format!("key {name} ({access_key}) from {address}"),
            Some(user) => {
                let kind = if user.is_session { "session" } else { "key" };
                format!("user {name} ({kind} {access_key}) from {address}")
            }
        }
    }

    /// Why a command is denied, if nothing more specific applies.
    fn denial(&self) -> Message {
        match (&self.user, self.session_user()) {
            (None, _) => message!(
                "key-lacks-role",
                "this key may not use this command; `trousseau key role` gives it a role"
            ),
            (Some(_), None) => message!(
                "user-key-denied",
                "a user's access key may not use this command; log in as the user"
            ),
            (Some(_), Some(_)) => {
                message!(
                    "user-lacks-role",
                    "you may use this command only for your own account and buckets, or with a role"
                )
            }
        }
    }
}

/// The error message, which is the same for an unknown key and a wrong secret.
fn wrong_key() -> Message {
    message!("wrong-key", "the access key or the secret key is wrong")
}
