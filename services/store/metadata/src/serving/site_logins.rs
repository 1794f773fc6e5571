//! Ties the login of a site to its groups, so that a later group of the same name gets no access.

use crate::serving::service::Service;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::ListGroups;
use protocol::metadata::{Answer, Change, MetadataError, Operation, Reply, scope};
use protocol::release;
use protocol::site_login::SiteLogin;

/// Whether the answer needs [`Service::hide_deleted_groups`]. A backup copies the stored form.
pub(super) fn may_read_login(scope: &str, operation: &Operation) -> bool {
    matches!(operation, Operation::GetBucketSetting { kind, .. } if *kind == SettingKind::SitePassword)
        && scope != scope::BACKUP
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

    /// If `answer` is a login, removes the groups that were deleted since it was set.
    pub(super) async fn hide_deleted_groups(&self, answer: &mut Answer) {
        if let Ok(Reply::Setting(Some(document))) = &answer.result
            && SiteLogin::from_setting(document).is_some()
        {
            answer.result = self.request(ListGroups).await.map(|existing| {
                let login = SiteLogin::without_deleted_groups(document, &existing);
                Reply::Setting(Some(login.unwrap_or_default().to_setting(&existing)))
            });
        }
    }
}
