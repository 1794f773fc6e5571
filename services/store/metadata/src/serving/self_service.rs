//! The scope `self-service`, which neither reads nor chooses a stored secret.

use crate::error::refused;
use crate::serving::service::{Service, fresh_key};
use protocol::metadata::{
    Call, Change, MetadataError, Operation, Reply, VaultSecret, request, scope,
};

impl Service {
    /// Answers a call that the scope has admitted.
    pub(super) async fn answer_self_service(
        &self,
        mut operation: Operation,
    ) -> Result<Reply, MetadataError> {
        match &mut operation {
            // A chosen ID could be that of a deleted key, whose role is still in the vault.
            Operation::Change(Change::CreateKey { key }) => {
                let fresh = fresh_key();
                (key.access_key, key.secret_key) = (fresh.access_key, fresh.secret_key.0);
            }
            // A certificate keeps its private key when it is ordered again.
            Operation::Change(Change::PutVaultEntry(entry)) => {
                let name = entry.name.clone();
                let stored = self.request(request::VaultEntry { name }).await?;
                entry.secret = stored.map_or(VaultSecret::Plain(Vec::new()), |one| one.secret);
            }
            _ => {}
        }
        let scope = scope_for_leader(&operation)?;
        let mut reply = self.answer_in(scope, Call::from(operation)).await.result?;
        remove_secret(&mut reply);
        Ok(reply)
    }
}

/// The scope in which a call travels to a leader, because release 0.3 knows neither `self-service`
/// nor `monitor`.
pub(super) fn scope_for_leader(operation: &Operation) -> Result<&'static str, MetadataError> {
    let mut scopes = scope::OPERATOR.into_iter().chain([scope::PUBLIC_OBJECTS]);
    let scope = scopes.find(|scope| operation.scopes().contains(scope));
    scope.ok_or_else(|| refused("no such operation"))
}

/// Listings have no secrets in any scope.
pub(super) fn remove_secret(reply: &mut Reply) {
    match reply {
        Reply::Authorized { key: Some(key), .. } => key.secret_key.clear(),
        Reply::AuthorizedUser(authorization) => {
            if let Some(key) = &mut authorization.key {
                key.secret_key.clear();
            }
        }
        Reply::VaultEntry(Some(entry)) => entry.secret = VaultSecret::Plain(Vec::new()),
        _ => {}
    }
}
