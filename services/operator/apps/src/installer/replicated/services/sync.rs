//! Makes this node's custom services follow the cluster's definitions.

use super::reports::{self, Problem};
use super::{Definition, Error as Refusal};
use crate::commands::services::check_addition;
use crate::extra_services::Service;
use crate::installer::Installer;
use crate::installer::replicated::records::SignedRecord;
use crate::stored_services::StoredServices;
use crate::{Error, Result};
use backup_repository::SERVICE_RECORD_PREFIX;
use node_client::running_node::reload;
use protocol::cluster::NodeKey;
use std::collections::BTreeSet;

/// A definition, and its service if this node still has to install that.
type Step = (Definition, Option<Service>);

impl Installer<'_> {
    /// Applies as many definitions as possible. The error lists why the others failed. Without
    /// `may_run_services`, other nodes can only remove services.
    pub(crate) fn sync_services(&self, may_run_services: bool) -> Result<()> {
        let records = self.records();
        let mut all = Vec::new();
        for name in records.headers_in(SERVICE_RECORD_PREFIX)?.into_keys() {
            all.extend(
                records
                    .record_in(SERVICE_RECORD_PREFIX, &name)?
                    .map(|one| (name, one)),
            );
        }
        if all.is_empty() {
            return Ok(());
        }
        let (trusted, own) = (records.exchange_trust()?, records.identity()?.node());
        let (mut applied, mut pending, mut problems) = (Vec::new(), Vec::new(), Vec::new());
        for (name, stored) in all {
            let may_install = may_run_services || stored.signer() == Some(own);
            match self.sync_service(&name, &stored, &trusted, may_install) {
                Ok((definition, None)) => applied.push(definition),
                Ok((definition, Some(service))) => pending.push((definition, service)),
                Err(why) => problems.push((name, stored.header, why)),
            }
        }
        let stored = self.with_scratch(|_| self.store_together(pending, &mut problems));
        let node = reload(self.data)?;
        applied.extend(stored?);
        // The supervisor restarts a service that fails, so that needs no further sync.
        self.report_services(&node, &applied, &problems)?;
        reports::into_result(problems)
    }

    /// Verifies a record, and applies it at once if it is a removal.
    fn sync_service(
        &self,
        name: &str,
        stored: &SignedRecord,
        trusted: &BTreeSet<NodeKey>,
        may_install: bool,
    ) -> Result<Step> {
        let (header, own) = (stored.header, Definition::accepted(self.data, name));
        let is_installed = own.as_ref().is_some_and(|one| one.header.is_installed);
        let own_header = own.as_ref().map(|one| one.header).unwrap_or_default();
        let definition = match own {
            _ if stored.is_signed_by(trusted) => Definition::open(name, stored)?,
            // Its signer has left the cluster, and other nodes need a member's signature.
            Some(own) if own.header == header => {
                own.publish(self.records(), header).map(|()| own)?
            }
            _ if !header.is_installed && !is_installed => {
                let mut absent = Definition::default();
                (absent.name, absent.header) = (name.into(), header);
                return Ok((absent, None));
            }
            _ => {
                return Err(match self.untrusted_reason(name, stored)? {
                    Error::Unsigned(name) => Refusal::Unsigned(name).into(),
                    other => other,
                });
            }
        };
        if header.serial < own_header.serial {
            return Err(Error::OlderRecord);
        }
        let is_accepted = Definition::accepted(self.data, name).as_ref() == Some(&definition);
        let service = match header.is_installed {
            false if is_accepted => None,
            false => self.remove_service(&definition).map(|()| None)?,
            true if is_accepted && definition.has_files_in(self.data) => None,
            true if !is_accepted && !may_install => return Err(Refusal::NotAllowed.into()),
            true if !is_installed && StoredServices::of(self.data).has(name) => {
                return Err(Refusal::HasLocal(name.into()).into());
            }
            true => Some(self.expected_service(&definition)?),
        };
        Ok((definition, service))
    }

    /// Services that call each other are valid only together. Returns the stored definitions.
    fn store_together(
        &self,
        mut pending: Vec<(Definition, Service)>,
        problems: &mut Vec<Problem>,
    ) -> Result<Vec<Definition>> {
        // First, so that the retries of a conflict download nothing.
        self.drop_conflicts(&mut pending, problems);
        pending.retain(|(one, _)| {
            let fetched = self.download_service(one, "");
            fetched
                .map_err(|why| problems.push((one.name.clone(), one.header, why)))
                .is_ok()
        });
        self.drop_conflicts(&mut pending, problems);
        let store = |(one, service)| self.store_service(&one, &service).map(|()| one);
        pending.into_iter().map(store).collect()
    }

    fn drop_conflicts(
        &self,
        pending: &mut Vec<(Definition, Service)>,
        problems: &mut Vec<Problem>,
    ) {
        while let Some(last) = pending.len().checked_sub(1) {
            let services = Vec::from_iter(pending.iter().map(|(_, one)| one.clone()));
            let Err(why) = check_addition(self.context, &services) else {
                return;
            };
            let is_blamed = |one: &Service| match &why {
                Error::Manifest(error) => error.diagnostics.iter().any(|at| at.file == one.file),
                Error::ServiceExists(file, _) | Error::BuiltInName(file) => *file == one.file,
                _ => false,
            };
            let (one, _) = pending.remove(services.iter().position(is_blamed).unwrap_or(last));
            problems.push((one.name, one.header, why));
        }
    }
}
