//! Ties the login of a site to its groups, so that a later group of the same name gets no access.

use crate::serving::service::Service;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::ListGroups;
use protocol::metadata::{Change, MetadataError, Operation, Reply, scope};
use protocol::release;
use protocol::site_login::SiteLogin;

/// Whether the answer needs [`Service::hide_deleted_groups`]. A backup copies the stored form.
pub(super) fn may_read_login(scope: &str, operation: &Operation) -> bool {
    match operation {
        _ if scope == scope::BACKUP => false,
        Operation::GetBucketSetting { kind, .. } => *kind == SettingKind::SitePassword,
        Operation::LookUp { lookups } => lookups
            .iter()
            .any(|one| may_read_login(scope, &one.to_operation())),
        _ => false,
    }
}

impl Service {
    /// Refuses a login, also from a restore, while a node would serve functions without it.
    pub(super) async fn check_login_support(
        &self,
        operation: &Operation,
    ) -> Result<(), MetadataError> {
        if let Operation::Change(Change::SetBucketSetting {
            kind: SettingKind::SitePassword,
            document: Some(document),
            ..
        }) = operation
            && SiteLogin::from_setting(document).is_some()
            && !self.proposer.wait_for_support(release::V0_4).await
        {
            let why = "A login for a site needs release 0.4. Upgrade all nodes first.";
            let too_old = MetadataError::WrongBucketState(why.into());
            return Err(self.proposer.release_error(release::V0_4, too_old));
        }
        Ok(())
    }

    /// If `operation` sets a login, records the identity of its groups in it.
    pub(super) async fn bind_groups(&self, operation: &mut Operation) -> Result<(), MetadataError> {
        let Operation::Change(Change::SetBucketSetting { document, .. }) = operation else {
            return Ok(());
        };
        let Some(login) = document.as_deref().and_then(SiteLogin::from_setting) else {
            return Ok(());
        };
        let existing = self.request(ListGroups).await?;
        let is_missing = |name: &&String| existing.iter().all(|group| group.name != **name);
        if let Some(name) = login.groups.iter().find(is_missing) {
            let why = format!("There is no group {name}; see `trousseau user group list`.");
            return Err(MetadataError::WrongBucketState(why));
        }
        *document = Some(login.to_setting(&existing));
        Ok(())
    }

    /// Removes from each login in `reply` the groups that were deleted since it was set.
    pub(super) async fn hide_deleted_groups(&self, reply: &mut Reply) -> Result<(), MetadataError> {
        let mut logins = Vec::new();
        for part in reply.parts_mut() {
            if let Reply::Setting(Some(document)) = part
                && SiteLogin::from_setting(document).is_some()
            {
                logins.push(document);
            }
        }
        if logins.is_empty() {
            return Ok(());
        }
        let existing = self.request(ListGroups).await?;
        for document in logins {
            let login = SiteLogin::without_deleted_groups(document, &existing);
            *document = login.unwrap_or_default().to_setting(&existing);
        }
        Ok(())
    }
}
