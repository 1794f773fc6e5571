//! Acknowledges the password of an application's site only if every node that serves it checks it.
//!
//! Release 0.3 checks no password for applications. A node without a majority serves its local
//! applications with its last copy of the registry, so the expiry of its lease is not enough.

use crate::serving::service::Service;
use protocol::metadata::request::{Authorize, ListVault};
use protocol::metadata::{Answer, Call, MetadataError, RESERVED_NAMES_PREFIX};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use protocol::reserved_names::{Holder, Reservation, ReservedNames};
use std::time::Duration;

/// How long a node may take to confirm that it has a revision of the registry.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Carries out `call`, which sets the password or the login of the bucket `name`. This runs on
    /// the caller's node, because the leader may have an earlier release.
    pub(super) async fn set_site_password(
        &self,
        scope: &str,
        name: String,
        mut call: Call,
    ) -> Result<Answer, MetadataError> {
        self.bind_groups(&mut call.operation).await?;
        let find = Authorize {
            access_key: None,
            bucket: Some(name),
        };
        let bucket = self
            .request(find)
            .await?
            .bucket
            .ok_or(MetadataError::NoSuchBucket)?;
        let reserved = self.reserved_names().await?;
        let reservations = reserved.of_bucket(&bucket);
        let may_be_open =
            |one: &&Reservation<'_>| matches!(one.holder, Holder::Unknown | Holder::Replicated(_));
        if let Some(site) = reservations.iter().find(may_be_open)
            && !self.proposer.wait_for_support(release::V0_4).await
        {
            return Err(MetadataError::WrongBucketState(format!(
                "The name {}, and nodes before release 0.4 serve applications without a password. Upgrade all nodes first.",
                site.describe()
            )));
        }
        self.confirm_revision(&reservations, 0, "The password is unchanged")
            .await?;
        let answer = self.answer_in(scope, call).await;
        if answer.result.is_ok() {
            let effect = "The password applies only when that node reconnects";
            self.confirm_revision(&reservations, answer.revision, effect)
                .await?;
        }
        Ok(answer)
    }

    /// Checks that the other nodes with local applications among `reservations` have `revision`.
    async fn confirm_revision(
        &self,
        reservations: &[Reservation<'_>],
        revision: u64,
        effect: &str,
    ) -> Result<(), MetadataError> {
        let (links, call) = (self.proposer.peer_links(), PeersCall::Confirm { revision });
        for site in reservations {
            if let (Holder::Local(_), Some(node)) = (&site.holder, site.node)
                && node.capacity_bytes > 0 // a gateway has no copy
                && self.proposer.others().contains(&node.name)
                && !matches!(links.call(&node.name, &call, CONFIRM_TIMEOUT).await, Ok(PeersAnswer::Done))
            {
                let why = format!(
                    "The name {}, which does not respond. {effect}.",
                    site.describe()
                );
                return Err(MetadataError::WrongBucketState(why));
            }
        }
        Ok(())
    }

    async fn reserved_names(&self) -> Result<ReservedNames, MetadataError> {
        let (mut entries, mut after) = (Vec::new(), None);
        loop {
            let list = ListVault {
                prefix: RESERVED_NAMES_PREFIX.into(),
                after,
                due_ms: None,
            };
            let page = self.request(list).await?;
            entries.extend(page.entries);
            after = page.next;
            if after.is_none() {
                let roster = self.proposer.roster().borrow().clone();
                return Ok(ReservedNames { entries, roster });
            }
        }
    }
}
