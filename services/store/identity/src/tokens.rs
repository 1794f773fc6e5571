//! Issues, checks and revokes the tokens of applications.

use crate::approval::{Audience, Code};
use crate::endpoints::Failure;
use crate::form::Form;
use crate::grants::{Grant, Grants};
use crate::login::{Active, Login};
use crate::sealing::{Purpose, fingerprint};
use crate::{MINUTE_MS, Service};
use members::Application;
use protocol::identity::Member;
use runtime::{random_u64, unix_ms};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The lifetime of access tokens and ID tokens.
const TOKEN_MS: u64 = 60 * MINUTE_MS;

const NO_ACCESS: Failure = Failure::Grant("the user has logged out, or has no access");

/// An access token or a refresh token.
#[derive(Serialize, Deserialize)]
struct Token {
    login: Login,
    client: String,
    /// Tells the application from a later one of the same name.
    secret_hash: String,
    grant: u64,
    /// As in [`Grant`].
    serial: u64,
}

/// A token that is valid now.
struct Valid {
    token: Token,
    active: Active,
    expires_ms: u64,
}

/// An application that has identified itself.
pub(crate) struct Client {
    name: String,
    application: Application,
    /// Only a public client may lack it.
    has_secret: bool,
}

impl Service {
    pub(crate) async fn client(&self, form: &Form, authorization: &str) -> Result<Client, Failure> {
        let (name, secret) = form.client(authorization).ok_or(Failure::Client)?;
        let application = self.application(&name).await?.ok_or(Failure::Client)?;
        let has_secret = application.has_secret(&secret);
        match has_secret || (application.is_public && secret.is_empty()) {
            true => Ok(Client {
                name,
                application,
                has_secret,
            }),
            false => Err(Failure::Client),
        }
    }

    pub(crate) async fn redeem_code(&self, client: Client, form: &Form) -> Result<Value, Failure> {
        const INVALID: Failure = Failure::Grant("the code is invalid or has expired");
        let (key, now_ms) = (self.keys().await?.sealing(), unix_ms());
        let opened = key.open::<Code>(Purpose::Code, form.text("code"), now_ms);
        let (code, _) = opened.ok_or(INVALID)?;
        let Audience::Application(binding) = code.audience else {
            return Err(INVALID);
        };
        if binding.client != client.name || binding.secret_hash != client.application.secret_hash {
            return Err(INVALID);
        }
        if binding.redirect_uri != form.text("redirect_uri") {
            return Err(Failure::Grant("redirect_uri differs from the request"));
        }
        // A verifier without a challenge indicates a downgrade attack (RFC 9700, 4.8).
        let proof = form.get("code_verifier").map(fingerprint);
        if binding.challenge != proof || (proof.is_none() && !client.has_secret) {
            return Err(Failure::Grant("code_verifier does not match the request"));
        }
        let token = Token {
            login: code.login,
            client: client.name,
            secret_hash: binding.secret_hash,
            grant: code.id,
            serial: random_u64(),
        };
        let active = self.user_of(&token, &client.application).await?;
        let active = active.ok_or(NO_ACCESS)?;
        let grant = Grant {
            id: token.grant,
            client: token.client.clone(),
            serial: token.serial,
            redeemed_ms: now_ms,
            expires_ms: active.expires_ms,
        };
        if !self
            .with_grants(&active.member.id, &|all| all.redeem(&grant))
            .await?
        {
            return Err(Failure::Grant("the code was already used"));
        }
        runtime::info!("{} logged in to {}", token.login.user, token.client);
        self.issue(&token, &active, binding.nonce).await
    }

    /// Only a public client's token works once. Others can repeat a request whose response was lost.
    pub(crate) async fn refresh(&self, client: Client, form: &Form) -> Result<Value, Failure> {
        let text = form.text("refresh_token");
        let valid = self.check(Purpose::RefreshToken, text, Some(&client));
        let Valid {
            mut token, active, ..
        } = valid.await?.ok_or(NO_ACCESS)?;
        if client.application.is_public {
            let old = std::mem::replace(&mut token.serial, random_u64());
            let rotate = |all: &mut Grants| Ok(all.rotate(token.grant, old, token.serial));
            if !self.with_grants(&active.member.id, &rotate).await? {
                return Err(Failure::Grant("the refresh token was already used"));
            }
        }
        self.issue(&token, &active, None).await
    }

    pub(crate) async fn user_info(&self, token: &str) -> Result<Value, Failure> {
        let valid = self.check(Purpose::AccessToken, token, None).await?;
        Ok(claims(&valid.ok_or(Failure::Token)?.active.member, []))
    }

    /// RFC 7662, for the client's own access tokens.
    pub(crate) async fn introspect(&self, client: Client, token: &str) -> Result<Value, Failure> {
        if !client.has_secret {
            return Err(Failure::Client);
        }
        let valid = self.check(Purpose::AccessToken, token, Some(&client));
        let Some(valid) = valid.await? else {
            return Ok(json!({"active": false}));
        };
        let member = &valid.active.member;
        let fields = [
            ("active", json!(true)),
            ("iss", json!(self.issuer)),
            ("aud", json!(client.name)),
            ("client_id", json!(client.name)),
            ("username", json!(member.login_name)),
            ("exp", json!(valid.expires_ms / 1_000)),
        ];
        Ok(claims(member, fields))
    }

    /// RFC 7009. It revokes all tokens that come from the same code.
    pub(crate) async fn revoke(&self, client: Client, token: &str) -> Result<Value, Failure> {
        for purpose in [Purpose::RefreshToken, Purpose::AccessToken] {
            if let Some(valid) = self.check(purpose, token, Some(&client)).await? {
                let revoke = |all: &mut Grants| {
                    all.revoke(valid.token.grant);
                    Ok(true)
                };
                self.with_grants(&valid.active.member.id, &revoke).await?;
            }
        }
        Ok(json!({}))
    }

    /// `None` if the token is invalid, or belongs to another application than `owner`.
    async fn check(
        &self,
        purpose: Purpose,
        text: &str,
        owner: Option<&Client>,
    ) -> Result<Option<Valid>, Failure> {
        let (key, now_ms) = (self.keys().await?.sealing(), unix_ms());
        if let Some((token, expires_ms)) = key.open::<Token>(purpose, text, now_ms)
            && owner.is_none_or(|owner| owner.name == token.client)
            && let Some(application) = self.application(&token.client).await?
            && application.secret_hash == token.secret_hash
            && let Some(active) = self.user_of(&token, &application).await?
        {
            let is_valid = |all: &mut Grants| Ok(all.is_valid(token.grant, now_ms));
            let is_valid = self.with_grants(&active.member.id, &is_valid).await?;
            return Ok(is_valid.then_some(Valid {
                token,
                active,
                expires_ms,
            }));
        }
        Ok(None)
    }

    async fn user_of(&self, token: &Token, of: &Application) -> Result<Option<Active>, Failure> {
        self.admit(&format!("{} {}", token.client, token.login.user))?;
        Ok(self.check_login(&token.login, &of.login_groups).await?)
    }

    async fn issue(
        &self,
        token: &Token,
        active: &Active,
        nonce: Option<String>,
    ) -> Result<Value, Failure> {
        let (keys, now_ms) = (self.keys().await?, unix_ms());
        let (sealing, expires_ms) = (keys.sealing(), now_ms + TOKEN_MS);
        let fields = [
            ("iss", json!(self.issuer)),
            ("aud", json!(token.client)),
            ("iat", json!(now_ms / 1_000)),
            ("exp", json!(expires_ms / 1_000)),
            ("auth_time", json!(active.began_ms / 1_000)),
            ("nonce", json!(nonce)),
        ];
        Ok(json!({
            "token_type": "Bearer", "expires_in": TOKEN_MS / 1_000,
            "access_token": sealing.seal(Purpose::AccessToken, token, expires_ms),
            "refresh_token": sealing.seal(Purpose::RefreshToken, token, active.expires_ms),
            "id_token": keys.sign(&claims(&active.member, fields), now_ms)?,
        }))
    }
}

/// The claims about a user and further ones, without those that are null.
fn claims<const N: usize>(member: &Member, others: [(&str, Value); N]) -> Value {
    let own = [
        ("sub", json!(member.id)),
        ("preferred_username", json!(member.login_name)),
        ("name", json!(member.display_name)),
        ("email", json!(member.email)),
        ("email_verified", json!(member.email.as_ref().map(|_| true))),
        ("groups", json!(member.groups)),
    ];
    let all = own.into_iter().chain(others);
    all.filter(|(_, value)| !value.is_null()).collect()
}
