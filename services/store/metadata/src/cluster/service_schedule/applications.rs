//! Scheduling of replicated applications: the link to `app-spawner`, and the operator's
//! calls.

use super::{LOCAL_TIMEOUT, ServiceSchedule};
use crate::error::refused;
use crate::proposer::{Failure, Proposer};
use protocol::Conversation;
use protocol::applications::{Activity, Applications, Assignment, LocalApplications};
use protocol::cluster::NodeKey;
use protocol::metadata::{MetadataError, Reply};
use protocol::peers::PeersCall;
use protocol::schedule::Report;
use runtime::{Bus, Client};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::timeout;

/// The interval between checks of the connection.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

/// The connection to `app-spawner`, which runs only on a node with installed servers.
pub(crate) struct AppSpawner {
    bus: Bus,
    client: RefCell<Option<Client<Applications>>>,
}

impl AppSpawner {
    pub(crate) fn new(bus: Bus) -> Self {
        Self {
            bus,
            client: RefCell::default(),
        }
    }

    /// Keeps the connection open until the service ends. This is a separate task: while
    /// `app-spawner` is not running, the bus holds each request for several seconds, which would
    /// delay reports.
    pub(crate) async fn connect(&self, proposer: &Proposer) {
        loop {
            if self.client().is_none() {
                let channel = self.bus.open("app-spawner", Applications::NAME).await;
                self.client.replace(channel.ok().map(Client::over));
            }
            proposer.tick(RECONNECT_INTERVAL).await;
        }
    }

    fn client(&self) -> Option<Client<Applications>> {
        self.client
            .borrow()
            .clone()
            .filter(|client| !client.ended())
    }

    /// Calls `app-spawner`. If it is not running, the node has no applications: they exit with it.
    pub(super) async fn call(&self, call: Option<Assignment>) -> Result<LocalApplications, String> {
        let Some(client) = self.client() else {
            return Ok(LocalApplications::default());
        };
        match timeout(LOCAL_TIMEOUT, client.call(&call, &[])).await {
            Ok(Ok((applications, _))) => Ok(applications),
            Ok(Err(error)) => Err(format!("app-spawner: {error}")),
            Err(_) => Err("app-spawner is not responding".into()),
        }
    }

    pub(super) async fn has_offers(&self) -> bool {
        self.call(None)
            .await
            .is_ok_and(|here| !here.offers.is_empty())
    }
}

/// The message that carries a report. Nodes before release 0.3 accept no offers of applications.
/// The report still names those that are running, so that the leader does not start them elsewhere.
pub(super) fn report_call(
    mut report: Report,
    applications: &LocalApplications,
    has_old_member: bool,
) -> PeersCall {
    if !applications.offers.is_empty() && !has_old_member {
        return PeersCall::ReportApplications(report, applications.clone());
    }
    let offers = applications.offers.iter();
    let active = offers.filter(|offer| offer.activity != Activity::Standby);
    let names = active.map(|offer| offer.name.clone());
    report.here.running.extend(names);
    PeersCall::Report(report)
}

impl ServiceSchedule {
    /// See [`protocol::metadata::Operation::Applications`].
    pub(crate) async fn applications(&self) -> Result<Reply, Failure> {
        self.await_reports().await?;
        let rows = self.proposer.registry().rows();
        let stored = metadata_state::schedule(rows)?;
        let roster = metadata_state::roster(rows)?.ok_or(MetadataError::NoSuchNode)?;
        let node_table = self.node_table.borrow();
        let nodes = node_table.reported_nodes(&roster, &stored.draining);
        Ok(Reply::Applications(node_table.applications(
            &stored.services,
            &nodes,
            &roster,
        )))
    }

    /// See [`protocol::metadata::Operation::GetDestination`].
    pub(crate) async fn destination(
        &self,
        name: &str,
        pending: &[String],
        failed_nodes: &[NodeKey],
    ) -> Result<Reply, Failure> {
        self.await_reports().await?;
        let rows = self.proposer.registry().rows();
        let stored = metadata_state::schedule(rows)?;
        let roster = metadata_state::roster(rows)?.ok_or(MetadataError::NoSuchNode)?;
        let node_table = self.node_table.borrow();
        let nodes = node_table.reported_nodes(&roster, &stored.draining);
        let plan = node_table.plan(&stored.services, &nodes, stored.rolling.as_ref());
        let (key, awaits_download) = plan.destination(name, pending, failed_nodes);
        Ok(Reply::Destination {
            node: key.map(|key| roster.name_of(&key)),
            awaits_download,
        })
    }

    /// See [`protocol::metadata::Operation::MoveApplication`].
    pub(crate) async fn move_application(
        &self,
        name: String,
        key: NodeKey,
    ) -> Result<Reply, Failure> {
        self.await_reports().await?;
        let rows = self.proposer.registry().rows();
        if metadata_state::schedule(rows)?.draining.contains(&key) {
            return Err(refused("the node is drained").into());
        }
        match self.node_table.borrow_mut().request_move(name, key) {
            true => Ok(Reply::Done),
            false => Err(refused("the node does not respond, has not installed this application, or is excluded by its --on-node or --in-zone; see `trousseau status` there").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::applications::ApplicationOffer;
    use protocol::schedule::LocalServices;

    #[test]
    fn report_without_offers_names_the_running_applications() {
        let offer = |name: &str, activity| ApplicationOffer {
            name: name.into(),
            serial: 1,
            memory_mb: 64,
            uses: Vec::new(),
            activity,
            is_fit: true,
        };
        let applications = LocalApplications {
            memory_mb: 1_024,
            offers: vec![
                offer("db", Activity::Serving),
                offer("mail", Activity::Standby),
                offer("wiki", Activity::Changing),
            ],
        };
        let report = Report {
            life: 1,
            number: 1,
            here: LocalServices::default(),
            leads: Vec::new(),
            behind: 0,
        };
        let call = report_call(report.clone(), &applications, false);
        assert!(matches!(call, PeersCall::ReportApplications(_, sent) if sent == applications));
        let call = report_call(report, &applications, true);
        assert!(matches!(call, PeersCall::Report(sent) if sent.here.running == ["db", "wiki"]));
    }
}
