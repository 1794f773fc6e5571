//! The commands for the custom services of the whole cluster.
//!
//! A service takes the same steps as a replicated application, but has no volume: this node tries
//! it, uploads its [`program`], and publishes its signed [`definition`]. The other nodes then
//! [`sync`], and write [`reports`].

mod definition;
mod error;
mod program;
mod reports;
mod restore;
mod sync;

pub(crate) use error::Error;

use super::CALL_TIMEOUT;
use super::records::Records;
use crate::commands::services::{check_addition, check_removal, read_permitted};
use crate::extra_services::Service;
use crate::installer::Installer;
use crate::stored_services::StoredServices;
use crate::{Context, Result};
use app_commands::ClusterServiceCommand;
use backup_repository::SERVICE_RECORD_PREFIX;
use definition::{Definition, check_guest};
use node_client::output::Output;
use node_client::running_node::{READY_TIMEOUT, ServiceList, field, query, reload, wait_ready};
use protocol::cluster::NodeKey;
use protocol::inspect::ELSEWHERE;
use protocol::volumes::Header;
use std::collections::BTreeSet;
use std::path::Path;

/// A version that a command installs.
struct Planned<'a> {
    service: &'a Service,
    definition: Definition,
    /// The cluster's current version; `None` if that is `definition` already.
    replaced: Option<Header>,
}

pub(crate) fn execute(context: Context<'_>, command: ClusterServiceCommand) -> Result<Output> {
    let records = Records {
        context,
        timeout: CALL_TIMEOUT,
    };
    let changed = match command {
        ClusterServiceCommand::Status => return reports::status(records),
        ClusterServiceCommand::Install { manifests } => {
            let new = read_permitted(context, &manifests)?;
            Installer::open_local(context)?.with_scratch(|one| one.install_services(&new))?
        }
        ClusterServiceCommand::Uninstall { names } => {
            Installer::open_local(context)?.uninstall_services(&names)?
        }
        ClusterServiceCommand::Restore(options) => restore::run(context, &options)?,
    };
    reports::wait_for_nodes(records, &changed)
}

/// Refuses `service run` and `service stop` for a service of the cluster: a sync would undo them.
pub(crate) fn check_local(data: &Path, name: &str) -> Result<(), Error> {
    match Definition::is_installed_in(data, name) {
        true => Err(Error::NotLocal(name.into())),
        false => Ok(()),
    }
}

impl Installer<'_> {
    pub(super) fn has_cluster_service(&self, name: &str) -> Result<bool> {
        let stored = self.records().record_in(SERVICE_RECORD_PREFIX, name)?;
        Ok(stored.is_some_and(|one| one.header.is_installed))
    }

    /// Repeating this is harmless, and completes an interrupted call.
    fn install_services(&self, new: &[Service]) -> Result<Vec<Definition>> {
        if let Some(node) = self.records().member_before_0_4(true)? {
            return Err(Error::OldMember(node).into());
        }
        for service in new {
            check_guest(service)?;
            let application = self.records().record(&service.name)?;
            if self.find(&service.name).is_ok()
                || application.is_some_and(|one| one.header.is_installed)
            {
                return Err(Error::NameOfApplication(service.name.clone()).into());
            }
        }
        check_addition(self.context, new)?;
        // A compiler may replace the operator's file during the command.
        let copies = new.iter().map(|one| self.copy_service(one));
        let new = copies.collect::<Result<Vec<_>>>()?;
        let trusted = self.records().exchange_trust()?;
        let plans = new.iter().map(|one| self.plan_service(one, &trusted));
        let mut plans = plans.collect::<Result<Vec<_>>>()?;

        let result = self
            .try_services(&plans)
            .and_then(|()| self.commit_services(&mut plans));
        StoredServices::of(self.data).end_trial()?;
        let node = reload(self.data)?;
        result?;
        let installed = Vec::from_iter(plans.into_iter().map(|one| one.definition));
        let failed = self.report_services(&node, &installed, &[])?;
        reports::into_result(failed).map(|()| installed)
    }

    fn plan_service<'a>(
        &self,
        service: &'a Service,
        trusted: &BTreeSet<NodeKey>,
    ) -> Result<Planned<'a>> {
        let name = &service.name;
        let stored = self.records().record_in(SERVICE_RECORD_PREFIX, name)?;
        let header = stored.as_ref().map(|one| one.header).unwrap_or_default();
        let next = Definition::removal(self.data, name, header)?.installing(service)?;
        let same = stored
            .filter(|one| one.is_signed_by(trusted))
            .and_then(|one| Definition::open(name, &one).ok())
            .filter(|current| next.repeats(current) && self.download_service(current, "").is_ok());
        Ok(Planned {
            service,
            replaced: same.is_none().then_some(header),
            definition: same.unwrap_or(next),
        })
    }

    fn try_services(&self, plans: &[Planned<'_>]) -> Result<()> {
        let trial = StoredServices::of(self.data).trial();
        for plan in plans
            .iter()
            .filter(|one| !one.definition.has_files_in(self.data))
        {
            trial.store(plan.service)?;
        }
        let node = reload(self.data)?;
        for plan in plans {
            wait_ready(self.data, &node, &plan.service.name, READY_TIMEOUT)
                .map_err(Error::Trial)?;
            // Otherwise an untried program would replace every working replica.
            let name = &plan.service.name;
            if plan.replaced.is_some_and(|old| old.is_installed)
                && let Some(row) = ServiceList::fetch(self.data)?.get(name)
                && let Some(nodes) = field(row, "state").strip_prefix(ELSEWHERE)
            {
                return Err(Error::RunsElsewhere(name.clone(), nodes.into()).into());
            }
        }
        Ok(())
    }

    fn commit_services(&self, plans: &mut [Planned<'_>]) -> Result<()> {
        // All uploads come first, because services that call each other are valid only together.
        for plan in plans.iter_mut().filter(|one| one.replaced.is_some()) {
            self.upload_service(&mut plan.definition)?;
        }
        crate::progress::block_signals();
        let changed = || {
            plans
                .iter()
                .filter_map(|one| Some((&one.definition, one.replaced?)))
        };
        changed().try_for_each(|(new, old)| new.publish(self.records(), old))?;
        for plan in plans.iter() {
            self.store_service(&plan.definition, plan.service)?;
        }
        changed().for_each(|(new, old)| self.prune_programs(new, old));
        Ok(())
    }

    /// Repeating this is harmless. It also works while a member runs release 0.3.
    fn uninstall_services(&self, names: &[String]) -> Result<Vec<Definition>> {
        let mut current = Vec::new();
        for name in BTreeSet::from_iter(names) {
            let stored = self.records().record_in(SERVICE_RECORD_PREFIX, name)?;
            let header = stored.map(|one| one.header).unwrap_or_default();
            let is_installed = header.is_installed || Definition::is_installed_in(self.data, name);
            if !is_installed && (header.serial == 0 || StoredServices::of(self.data).has(name)) {
                return Err(Error::NotInstalled(name.clone()).into());
            }
            current.push((name, header));
        }
        check_removal(self.context, names)?;
        self.records().exchange_trust()?;
        crate::progress::block_signals();
        let mut removed = Vec::new();
        let result = current.into_iter().try_for_each(|(name, header)| {
            let definition = Definition::removal(self.data, name, header)?;
            definition.publish(self.records(), header)?;
            self.remove_service(&definition)?;
            self.prune_programs(&definition, header);
            removed.push(definition);
            Result::<()>::Ok(())
        });
        let node = reload(self.data)?;
        result?;
        self.report_services(&node, &removed, &[])?;
        Ok(removed)
    }

    /// The definition comes first: files without one would count as a local service.
    fn store_service(&self, definition: &Definition, service: &Service) -> Result<()> {
        self.accept_definition(definition)?;
        if !definition.has_files_in(self.data) {
            StoredServices::of(self.data).store(service)?;
        }
        Ok(())
    }

    /// Leaves a local service of the same name alone.
    fn remove_service(&self, definition: &Definition) -> Result<()> {
        if Definition::is_installed_in(self.data, &definition.name) {
            StoredServices::of(self.data).remove(&definition.name)?;
        }
        self.accept_definition(definition)
    }

    fn accept_definition(&self, definition: &Definition) -> Result<()> {
        let Definition { name, header, .. } = definition;
        let state = match header.is_installed {
            true => format!("{} installed {}", header.serial, definition.program_hash),
            false => format!("{} uninstalled", header.serial),
        };
        query(self.data, &["note", "service", name, &state])?;
        let json = serde_json::to_vec(definition)?;
        Ok(StoredServices::of(self.data).store_definition(name, &json)?)
    }
}
