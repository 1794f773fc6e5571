//! The login records of users, as metadata stores them.

use crate::device_passwords::DevicePassword;
use crate::encoding::Bytes;
use crate::password::PasswordHash;
use crate::tickets::UsedTickets;
use crate::webauthn::Credential;
use members::Registry as _;
use protocol::accounts::AccountsError;
use protocol::message;
use protocol::metadata::request::{GetLogin, GetSession, PutLogin};
use protocol::metadata::scope::ACCOUNTS;
use protocol::metadata::{
    Hidden, Metadata, MetadataError, OpenIdSubject, Request, UserInvitation, UserKey, is_user_name,
};
use runtime::{Bus, Link};
use serde::{Deserialize, Serialize};

/// The longest access key that is looked up.
const ACCESS_KEY_BYTES_MAX: usize = 128;

pub(crate) struct Registry(Link<Metadata>);

/// The login data of a user.
pub(crate) struct Account {
    pub(crate) user: String,
    /// A change or a new session fails if the stored revision differs.
    pub(crate) revision: u64,
    pub(crate) record: Record,
    pub(crate) openid: Option<OpenIdSubject>,
    pub(crate) invitation: Option<UserInvitation>,
}

/// The part that only this service understands. It is stored as JSON, and is part of backups, so
/// fields may only be added.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// False until the user sets up a login, or is imported.
    #[serde(skip)]
    pub(crate) is_stored: bool,
    pub(crate) password: Option<PasswordHash>,
    pub(crate) passkeys: Vec<Passkey>,
    /// The access key of the session from which STS derives credentials.
    pub(crate) parent_session: Option<String>,
    pub(crate) used_challenges: UsedTickets,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) device_passwords: Vec<DevicePassword>,
    /// The address at the last recovery by an operator. A thief may have chosen it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) suspect_email: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Passkey {
    pub(crate) credential: Credential,
    pub(crate) name: String,
    pub(crate) created_ms: u64,
    pub(crate) used_ms: Option<u64>,
}

impl Record {
    pub(crate) fn passkey_mut(&mut self, id: &Bytes) -> Option<&mut Passkey> {
        let mut passkeys = self.passkeys.iter_mut();
        passkeys.find(|passkey| passkey.credential.id == *id)
    }
}

impl members::Registry for Registry {
    /// Repeats a call whose response was lost. That is safe for each change here: it is idempotent,
    /// or fails the second time, or leaves a session whose secret nobody knows.
    fn ask<R: Request>(&self, request: R) -> impl Future<Output = Result<R::Reply, MetadataError>> {
        self.0.ask(request)
    }
}

impl Registry {
    pub(crate) fn new(bus: Bus) -> Self {
        Self(Link::in_scope(bus, "metadata", ACCOUNTS))
    }

    /// `None` if there is no such user.
    pub(crate) async fn account(&self, user: &str) -> Result<Option<Account>, AccountsError> {
        if !is_user_name(user) {
            return Ok(None);
        }
        let login = match self.ask(GetLogin { user: user.into() }).await {
            Err(MetadataError::NoSuchUser) => return Ok(None),
            login => login.map_err(to_error)?,
        };
        // An unreadable record matches nothing, and a recovery link replaces it.
        let mut record = serde_json::from_slice(&login.record.0).unwrap_or_else(|_| {
            if !login.record.0.is_empty() {
                runtime::error!("the login record of {user} is unreadable; invite the user again");
            }
            Record::default()
        });
        record.is_stored = !login.record.0.is_empty();
        Ok(Some(Account {
            user: user.into(),
            revision: login.revision,
            record,
            openid: login.openid,
            invitation: login.invitation,
        }))
    }

    /// Stores the account, and updates its revision. This consumes `invitation`, if there is one.
    pub(crate) async fn save(
        &self,
        account: &mut Account,
        invitation: Option<[u8; 32]>,
    ) -> Result<(), MetadataError> {
        let record = serde_json::to_vec(&account.record);
        let record = record.map_err(|error| MetadataError::Unavailable(error.to_string()))?;
        let request = PutLogin {
            user: account.user.clone(),
            revision: account.revision,
            record: Hidden(record),
            openid: account.openid.clone(),
            invitation,
        };
        account.revision = self.ask(request).await?.revision;
        Ok(())
    }

    /// `None` if the session has ended.
    pub(crate) async fn session(&self, access_key: &str) -> Result<Option<UserKey>, AccountsError> {
        if !(1..=ACCESS_KEY_BYTES_MAX).contains(&access_key.len()) {
            return Ok(None);
        }
        let access_key = access_key.into();
        match self.ask(GetSession { access_key }).await {
            Err(MetadataError::NoSuchAccessKey) => Ok(None),
            session => session.map(Some).map_err(to_error),
        }
    }
}

pub(crate) fn to_error(error: MetadataError) -> AccountsError {
    match error {
        MetadataError::Refused(why) => AccountsError::Denied(why.into()),
        MetadataError::NoSuchUser => AccountsError::Denied(error.message()),
        MetadataError::UserExists => AccountsError::Denied(message!(
            "identity-taken",
            "this identity at the provider belongs to another user"
        )),
        MetadataError::PreconditionFailed => AccountsError::Unavailable(message!(
            "account-changed",
            "the account has just changed; try again"
        )),
        _ => AccountsError::Unavailable(error.message()),
    }
}
