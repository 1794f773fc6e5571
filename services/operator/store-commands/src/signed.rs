//! Verifies commands that an access key has signed ([`protocol::signed`]), and runs them with the
//! rights of that key. A command runs if the key's role includes it, or if the key belongs to the
//! [`command_syntax::Audience`] that the command declares.

mod audiences;
mod challenges;
mod whoami;

use crate::access_keys::authorize;
use crate::commands::APPLICATION;
use crate::roles;
use crate::web_console::{self, limits, quorum::NO_QUORUM};
use challenges::Challenges;
use console::report::{Answer, CommandError, Report};
use console::{Caller, CallingUser, Console};
use hmac::{Hmac, Mac};
use protocol::bans::Reason::FailedLogins;
use protocol::inspect::{OperatorCommand, SIGNED};
use protocol::metadata::{AccessKey, KeyUser, MetadataError};
use protocol::roles::Role;
use protocol::signed::{KEY_PREFIX, SignedAnswer, SignedCommand};
use serde_json::{Value, json};
use sha2::Sha256;
use std::cell::RefCell;

/// The error message, which is the same for an unknown key and a wrong secret.
const WRONG_KEY: &str = "the access key or the secret key is wrong";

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
                (Err(WRONG_KEY), Ok(address)) => console.abuse.count(address, FailedLogins),
                _ => {}
            }
            match verified {
                Ok(Signer { role: None, .. }) if !web_console::has_quorum() => {
                    SignedAnswer::Failed(NO_QUORUM.into())
                }
                Ok(caller) => caller.run(console, command, address).await?,
                Err(why) => SignedAnswer::Denied(why.into()),
            }
        }
        _ => SignedAnswer::Challenge(challenge),
    };
    Ok(Report::Facts(json!(answer)))
}

/// The key that has signed `text`, or why the command is denied.
async fn verify(
    console: &Console,
    command: &SignedCommand,
    text: &str,
    signature: &str,
) -> Result<Result<Signer, &'static str>, CommandError> {
    let found = match authorize(console, Some(&command.access_key), None).await {
        Err(CommandError::Metadata(MetadataError::NoSuchAccessKey)) => return Ok(Err(WRONG_KEY)),
        found => found?,
    };
    let signature = hex::decode(signature).unwrap_or_default();
    let has_signed = |key: &AccessKey| {
        let mac =
            Hmac::<Sha256>::new_from_slice(format!("{KEY_PREFIX}{}", key.secret_key).as_bytes());
        mac.is_ok_and(|mac| mac.chain_update(text).verify_slice(&signature).is_ok())
    };
    let Some(key) = found.key.filter(has_signed) else {
        return Ok(Err(WRONG_KEY));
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
    let limit = match role {
        Some(Role::Admin) => challenges::ADMIN_COMMANDS_MAX,
        _ => challenges::COMMANDS_MAX,
    };
    let account = challenges::account_of(&key.access_key, found.user.as_ref());
    let used_signatures = CHALLENGES
        .with_borrow_mut(|all| all.mark_used(&command.challenge, &account, signature, limit));
    if let Err(why) = used_signatures {
        return Ok(Err(why));
    }
    if web_console::has_quorum() {
        crate::key_uses::note(console, &key.access_key).await;
    }
    Ok(Ok(Signer {
        key,
        user: found.user,
        role,
        has_policy,
    }))
}

impl Signer {
    async fn run(
        &self,
        console: &Console,
        signed: SignedCommand,
        address: &str,
    ) -> Result<SignedAnswer<Value>, CommandError> {
        let arguments = signed.words;
        if arguments == ["whoami"] {
            return self.whoami(console).await.map(SignedAnswer::Done);
        }
        let name = self.describe(address);
        let parsed = command_syntax::parse(&APPLICATION.definitions(), &arguments, Role::Admin);
        let has_role = match &parsed {
            // `trace` is denied because it would occupy one of the `pages` service's few slots for
            // a minute.
            Ok(parsed) if parsed.path == [SIGNED] || parsed.path == ["trace"] => false,
            Ok(parsed) => Some(parsed.access.role()) <= self.role,
            // Operators and users get the usage error.
            Err(_) => self.role.is_some() || self.session_user().is_some(),
        };
        let is_allowed = match &parsed {
            Ok(parsed) if !has_role => self.is_in_audience(console, parsed).await?,
            _ => has_role,
        };
        if !is_allowed {
            console.audit_denial(&name, &arguments);
            return Ok(SignedAnswer::Denied(self.denial().into()));
        }
        if let Ok(parsed) = &parsed
            && let Err(why) = limits::check(console, parsed, signed.input.is_some()).await
        {
            console.audit_denial(&name, &arguments);
            return Ok(SignedAnswer::Denied(why));
        }
        let command = OperatorCommand {
            words: arguments,
            json: true,
            input: signed.input,
            role: Role::Admin,
        };
        let user = self.user.as_ref().map(|user| CallingUser {
            name: user.name.clone(),
            access_key: self.key.access_key.clone(),
        });
        let caller = match has_role {
            true => Caller::Operator(user),
            false => user.map_or(Caller::Key, Caller::User),
        };
        let answer = console.answer(&name, &caller, &command);
        Ok(match answer.await {
            Ok(report) => SignedAnswer::Done(report.into_json()),
            Err(error) => SignedAnswer::Failed(error.to_string()),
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
    fn denial(&self) -> &'static str {
        match (&self.user, self.session_user()) {
            (None, _) => "this key may not use this command; `trousseau key role` gives it a role",
            (Some(_), None) => "a user's access key may not use this command; log in as the user",
            (Some(_), Some(_)) => {
                "you may use this command only for your own account and buckets, or with a role"
            }
        }
    }
}
