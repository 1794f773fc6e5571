//! The session behind each code, token and cookie. They are valid only while it lasts.

use crate::{Service, unavailable};
use members::Registry;
use protocol::accounts::AccountsError;
use protocol::identity::Member;
use protocol::metadata::MetadataError;
use protocol::metadata::request::ListUserKeys;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct Login {
    pub(crate) user: String,
    /// The session's access key. It is random, so no later user of this name has it.
    pub(crate) session: String,
}

/// A login that is valid now.
pub(crate) struct Active {
    pub(crate) member: Member,
    pub(crate) began_ms: u64,
    pub(crate) expires_ms: u64,
}

impl Service {
    /// `None` if the session has ended, or the user is in none of the groups.
    pub(crate) async fn check_login(
        &self,
        login: &Login,
        groups: &[String],
    ) -> Result<Option<Active>, AccountsError> {
        let member = members::find_member(&self.registry, &login.user, groups).await;
        let Some(member) = member.map_err(unavailable)? else {
            return Ok(None);
        };
        // After the user, so that the session proves that they were not replaced in between.
        let user = login.user.clone();
        let keys = match self.registry.ask(ListUserKeys { user }).await {
            Err(MetadataError::NoSuchUser) => return Ok(None),
            keys => keys.map_err(unavailable)?,
        };
        let session = keys.iter().find(|key| key.access_key == login.session);
        Ok(session.map(|session| Active {
            member,
            began_ms: session.created_ms,
            expires_ms: session.expires_ms.unwrap_or_default(),
        }))
    }
}
