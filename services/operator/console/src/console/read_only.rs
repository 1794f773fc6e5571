//! The context of `status`, metrics and alerts. Its links are private, and no method sends a call
//! that changes something.

use super::{Supervisor, inspect_response, response};
use crate::report::CommandError;
use crate::rollout::{self, Rollout};
use manifests::{APP_SPAWNER, BuiltIn, Destinations, Policy};
use protocol::inspect::scope::STATUS;
use protocol::inspect::{Inspect, InspectAnswer, InspectCall};
use protocol::membership::{self, Membership};
use protocol::metadata::{Call, Metadata, MetadataError, Reply, Request, request, scope};
use protocol::{Conversation, block, port_forwarding, reach, traffic};
use runtime::{Bus, Given, Link};
use std::cell::RefCell;
use std::rc::Rc;
use tokio::sync::watch;

/// The permissions that the operator has granted. Updated when the guest list changes.
pub struct Grants {
    /// The manifests of this node.
    pub policy: Policy,
    /// The addresses outside the cluster to which processes may be connected.
    pub(crate) addresses: Destinations,
}

tokio::task_local! {
    /// Set while metadata is read from this node's last copy of the registry.
    static USES_LAST_COPY: ();
    /// Set while only the calls of `monitor` may be sent to metadata.
    static IS_MONITORING: ();
}

/// A request to metadata that only reads. Other crates cannot add one of [`request`].
pub trait Query: Request {}

impl Query for request::Applications {}
impl Query for request::Authorize {}
impl Query for request::BackupTimes {}
impl Query for request::Clocks {}
impl Query for request::CountLeasedReads {}
impl Query for request::GetBucketSetting {}
impl Query for request::GetBucketStates {}
impl Query for request::GetKeyPolicy {}
impl Query for request::GetObject {}
impl Query for request::GetReplicaProgress {}
impl Query for request::GetTotals {}
impl Query for request::GetUsage {}
impl Query for request::ListBuckets {}
impl Query for request::ListGroups {}
impl Query for request::ListNonSitePolicies {}
impl Query for request::ListPolicies {}
impl Query for request::ListSiteLogins {}
impl Query for request::ListVault {}
impl Query for request::Safety {}
impl Query for request::Schedule {}
impl Query for request::Shards {}
impl Query for request::VaultEntry {}

/// A conversation with a scope that only reads.
pub trait ReadScope: Conversation {
    /// The server refuses each call outside it.
    const SCOPE: &'static str;
}

impl ReadScope for block::Blocks {
    const SCOPE: &'static str = block::scope::ROOM;
}

impl ReadScope for port_forwarding::Ports {
    const SCOPE: &'static str = port_forwarding::MAPPINGS;
}

impl ReadScope for reach::Reach {
    const SCOPE: &'static str = reach::RESULTS;
}

impl ReadScope for traffic::Traffic {
    const SCOPE: &'static str = Self::NAME;
}

/// Read access to the other services, and the current policy.
pub struct ReadOnlyConsole {
    bus: Bus,
    init: Link<Inspect>,
    orchestrator: Link<Inspect>,
    app_spawner: Link<Inspect>,
    /// Its scope only reads.
    pub(crate) membership: Link<Membership>,
    /// One metadata link per scope.
    pub(super) metadata: Vec<(&'static str, Link<Metadata>)>,
    pub(crate) grants: RefCell<Rc<Grants>>,
    pub(crate) rollout_state: watch::Receiver<rollout::State>,
}

impl ReadOnlyConsole {
    pub(super) fn new(
        bus: &Bus,
        grants: Grants,
        scopes: impl IntoIterator<Item = &'static str>,
        rollout: &Rollout,
    ) -> Self {
        Self {
            bus: bus.clone(),
            init: Link::new(bus.clone(), "init"),
            orchestrator: Link::new(bus.clone(), "orchestrator"),
            app_spawner: Link::new(bus.clone(), APP_SPAWNER),
            membership: Link::in_scope(bus.clone(), "membership", membership::scope::MEMBERS),
            metadata: metadata_links(bus, scopes),
            grants: RefCell::new(Rc::new(grants)),
            rollout_state: rollout.subscribe(),
        }
    }

    /// The context of `monitor`, whose manifest grants only scopes that read.
    pub fn for_monitor(bus: &Bus, policy: Policy) -> Self {
        let status = |name| Link::in_scope(bus.clone(), name, STATUS);
        let addresses = Destinations::default();
        let grants = Grants { policy, addresses };
        Self {
            init: status("init"),
            orchestrator: status("orchestrator"),
            app_spawner: status(APP_SPAWNER),
            ..Self::new(bus, grants, [scope::MONITOR], &Rollout::default())
        }
    }

    /// Applies the guests' manifests in an update from the supervisor.
    pub fn update_grants(
        &self,
        update: &mut Given,
        built_in: BuiltIn<'_>,
        addresses: Destinations,
    ) -> Result<(), runtime::Error> {
        let policy = crate::policy_of(update, built_in)
            .map_err(|error| runtime::Error::Setting("manifests".into(), error.to_string()))?;
        self.grants.replace(Rc::new(Grants { policy, addresses }));
        Ok(())
    }

    /// The current policy.
    pub fn grants(&self) -> Rc<Grants> {
        self.grants.borrow().clone()
    }

    /// Queries a service on a new connection. Retried if the response is lost.
    pub async fn query<C: ReadScope>(
        &self,
        service: &'static str,
        call: &C::Call,
    ) -> Result<C::Answer, CommandError> {
        self.call_in_scope::<C>(service, C::SCOPE, call).await
    }

    pub(super) async fn call_in_scope<C: Conversation>(
        &self,
        service: &'static str,
        scope: &'static str,
        call: &C::Call,
    ) -> Result<C::Answer, CommandError> {
        let link = Link::<C>::in_scope(self.bus.clone(), service, scope);
        response(service, link.repeat(call).await)
    }

    /// Sends init a call of the scope [`STATUS`], and refuses any other.
    pub async fn query_init(&self, call: InspectCall) -> Result<InspectAnswer, CommandError> {
        self.query_supervisor(Supervisor::Init, call).await
    }

    /// The same for any supervisor. Retried if the response is lost.
    pub(crate) async fn query_supervisor(
        &self,
        supervisor: Supervisor,
        call: InspectCall,
    ) -> Result<InspectAnswer, CommandError> {
        if call.scope() != STATUS {
            return Err(out_of_scope());
        }
        let (link, name) = self.supervisor(supervisor);
        inspect_response(name, link.repeat(&call).await)
    }

    /// Reads from metadata. Retried if the response is lost.
    pub async fn read<R: Query>(&self, request: R) -> Result<R::Reply, CommandError> {
        Ok(R::unpack(self.repeat(Call::from(request)).await?)?)
    }

    pub(super) async fn repeat(&self, mut call: Call) -> Result<Reply, CommandError> {
        if USES_LAST_COPY.try_with(|()| ()).is_ok() {
            call.revision = Call::LAST_COPY;
            let answer = response("metadata", self.metadata(&call)?.repeat(&call).await)?;
            if !matches!(answer.result, Err(MetadataError::Stale)) {
                return Ok(answer.result?);
            }
            call.revision = 0; // The quorum is back.
        }
        let answer = response("metadata", self.metadata(&call)?.repeat(&call).await)?;
        Ok(answer.result?)
    }

    /// Runs `work` with [`Call::LAST_COPY`] in each read from metadata.
    pub async fn with_last_copy<T>(work: impl Future<Output = T>) -> T {
        USES_LAST_COPY.scope((), work).await
    }

    /// Runs `work`, and refuses each of its calls to metadata that `monitor` could not make. So a
    /// finding cannot appear in `status` while alerts lack the right to read its data.
    pub async fn with_monitor_scope<T>(work: impl Future<Output = T>) -> T {
        IS_MONITORING.scope((), work).await
    }

    /// The link whose scope includes this call.
    pub(super) fn metadata(&self, call: &Call) -> Result<&Link<Metadata>, CommandError> {
        let mut links = self.metadata.iter();
        let link = links.find(|(scope, _)| Metadata::is_in_scope(scope, call));
        let is_allowed = IS_MONITORING.try_with(|()| Metadata::is_in_scope(scope::MONITOR, call));
        let link = link
            .map(|(_, link)| link)
            .filter(|_| is_allowed.unwrap_or(true));
        link.ok_or_else(out_of_scope)
    }

    pub(super) fn supervisor(&self, supervisor: Supervisor) -> (&Link<Inspect>, &'static str) {
        match supervisor {
            Supervisor::Init => (&self.init, "init"),
            Supervisor::AppSpawner => (&self.app_spawner, APP_SPAWNER),
            Supervisor::Orchestrator => (&self.orchestrator, "orchestrator"),
        }
    }
}

pub(super) fn metadata_links(
    bus: &Bus,
    scopes: impl IntoIterator<Item = &'static str>,
) -> Vec<(&'static str, Link<Metadata>)> {
    let link = |scope| (scope, Link::in_scope(bus.clone(), "metadata", scope));
    scopes.into_iter().map(link).collect()
}

fn out_of_scope() -> CommandError {
    CommandError::Failed("this service may not make this call".into())
}
