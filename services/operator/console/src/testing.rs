//! Mocks of the bus and of all services that the `console` service calls, for tests of the
//! `console` service and of an application's commands.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a panic is how a test fails"
)]

use crate::audit::AuditLog;
use crate::console::{Application, Console};
use manifests::Destinations;
use protocol::Channel;
use protocol::block::{BlockAnswer, BlockCall, BlockError, Blocks, Inodes, Usage};
use protocol::bus::{BusError, Connect, ConnectAnswer, ConnectCall};
use protocol::cluster::{ClusterId, GossipKey, NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::health::{BlockPlacement, Health, Holder, Layout, NodeReport};
use protocol::inspect::{
    Inspect, InspectAnswer, InspectCall, Machine, Node, OperatorCommand, Power, Process, Service,
    Upgrade,
};
use protocol::membership::{Member, MemberState, Membership, MembershipAnswer, MembershipCall};
use protocol::metadata::{
    AccessKey, Answer, ArrangementReport, Bucket, BucketId, BucketState, BucketUsage, Call, Change,
    Footprint, LayoutReport, Metadata, MetadataError, NodeShare, Operation, Reply, Rights, Shard,
    StateDetail, User, UserRead, VaultEntry, Versioning,
};
use protocol::roles::Role;
use protocol::schedule::ScheduleReport;
use protocol::trace::{Row, Side, Trace};
use protocol::wire::{self, Conversation, Numbered};
use runtime::{AsyncChannel, Bus};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::rc::Rc;

/// Runs a test in a single-threaded runtime, as the service does.
pub fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test);
}

/// A `console` service with these commands, connected to the mocks.
pub fn console(mock: &Rc<MockNode>, application: Application) -> Rc<Console> {
    let policy = manifests::testing::policy(&[]).unwrap();
    let addresses = Destinations::default();
    Rc::new(Console::new(
        mock.bus(),
        policy,
        addresses,
        AuditLog::new(None),
        application,
    ))
}

/// Runs a command in this role. Returns its exit status and its text.
pub async fn run_as(role: Role, console: &Console, words: &[&str], json: bool) -> (u8, String) {
    let command = OperatorCommand {
        words: words.iter().map(|word| (*word).to_owned()).collect(),
        json,
        input: None,
        role,
    };
    console.run("test", &command).await
}

/// Runs a command as an administrator. Returns its exit status and its text.
pub async fn run_command(console: &Console, words: &[&str], json: bool) -> (u8, String) {
    run_as(Role::Admin, console, words, json).await
}

/// The text of a command that succeeds.
pub async fn text(console: &Console, words: &[&str]) -> String {
    let (status, text) = run_command(console, words, false).await;
    assert_eq!(status, 0, "{text}");
    text
}

/// The JSON document of a command that succeeds.
pub async fn json(console: &Console, words: &[&str]) -> Value {
    let (status, text) = run_command(console, words, true).await;
    assert_eq!(status, 0, "{text}");
    serde_json::from_str(&text).unwrap()
}

/// The number of rows per page. It is small, so that tests read several pages.
const PAGE: usize = 5;
const VAULT_PAGE: usize = 200;

/// Two members and two former members, one of which has the same name as a current member.
fn roster() -> Roster {
    let node = |number: u8, name: &str, standing| NodeEntry {
        key: NodeKey([number; 32]),
        gossip_key: GossipKey([number; 32]),
        name: name.into(),
        zone: "home".into(),
        capacity_bytes: 1,
        mesh: String::new(),
        gossip: String::new(),
        standing,
    };
    Roster {
        cluster: ClusterId([1; 16]),
        version: 5,
        nodes: vec![
            node(1, "attic", NodeStatus::Left),
            node(2, "attic", NodeStatus::Member),
            node(3, "cellar", NodeStatus::Member),
            node(4, "gone", NodeStatus::Left),
        ],
    }
}

fn layout() -> LayoutReport {
    let role = protocol::metadata::Role {
        key: NodeKey([2; 32]),
        zone: "home".into(),
        capacity_bytes: 1,
    };
    LayoutReport {
        version: 3,
        present: ArrangementReport {
            copies: 1,
            copies_per_zone: 1,
            usable_bytes: 1,
            nodes: vec![NodeShare {
                role,
                partitions: 256,
            }],
        },
        moving: None,
        staged: None,
    }
}

/// The state of a cluster of these nodes. All blocks are on node 2, `attic`.
pub fn health(numbers: &[u8]) -> Health {
    let roster = roster();
    let node = |number: u8| NodeReport {
        key: NodeKey([number; 32]),
        number: number.into(),
        said: None,
        silent: None,
        lacking_blocks: None,
        lacking_bytes: None,
    };
    Health {
        trouble: None,
        roster: Some(roster),
        layout: Some(Layout {
            placed: BlockPlacement {
                copies: 1,
                holders: vec![Holder {
                    key: NodeKey([2; 32]),
                    zone: "home".into(),
                    stays: true,
                }],
                partitions: vec![vec![0]; 256],
                moving_since_ms: None,
                staged: false,
            },
            complete: vec![vec![0]; 256],
            undecided: vec![Vec::new(); 256],
            impossible: None,
        }),
        nodes: numbers.iter().copied().map(node).collect(),
        shards: Vec::new(),
        unreadable: 0,
    }
}

/// Init's description of the node.
pub fn node() -> Node {
    Node {
        name: "n1".into(),
        zone: "z1".into(),
        s3: "127.0.0.1:3900".into(),
        region: "us-east-1".into(),
        version: "0".into(),
        kernel: "6.12.1".into(),
        uptime_ms: 1,
        ready: true,
        founder: true,
        missing: vec!["no io.weight here".into()],
        machine: None,
        upgrade: None,
        rollback_at_ms: None,
    }
}

/// The state of the mocks, and the calls that they received.
#[derive(Default)]
pub struct MockNode {
    /// This node was started with an invitation.
    pub joins: Cell<bool>,
    /// The cluster has one member.
    pub alone: Cell<bool>,
    /// The cluster health that metadata reports; `None` means a two-node cluster.
    pub health: RefCell<Option<Health>>,
    /// Takes the place of `health` in the next safety report only.
    pub next_health: Cell<Option<Health>>,
    /// The other nodes that membership knows.
    pub others: RefCell<Vec<Member>>,
    /// Every change that metadata received.
    pub changes: RefCell<Vec<Operation>>,
    /// The access keys that were created.
    pub keys: RefCell<Vec<AccessKey>>,
    /// The users that metadata lists, in one page.
    pub users: RefCell<Vec<User>>,
    /// Another member runs an earlier release.
    pub has_member_before_0_4: Cell<bool>,
    /// The entries of the vault, by name.
    pub vault: RefCell<BTreeMap<String, VaultEntry>>,
    rights: RefCell<BTreeMap<(String, String), Rights>>,
    buckets: RefCell<Vec<String>>,
    services: RefCell<Vec<Service>>,
    /// The lines of the log.
    pub log: RefCell<Vec<String>>,
    /// The number of restart requests that a supervisor has received.
    pub restarts: Cell<u32>,
    /// The schedule of placed services and restarts that metadata reports.
    pub schedule: RefCell<ScheduleReport>,
    /// The machine state that init reports.
    pub machine: RefCell<Option<Machine>>,
    /// The available upgrade that init reports.
    pub upgrade: RefCell<Option<Upgrade>>,
    /// The digest of each system that init was asked to withdraw.
    pub withdrawn: RefCell<Vec<[u8; 32]>>,
    /// The power commands that init received.
    pub powers: RefCell<Vec<Power>>,
    /// The arguments of each [`InspectCall::Trust`].
    pub trusted: RefCell<Vec<(Vec<NodeKey>, bool)>>,
    /// The number of calls to all services.
    pub call_count: Cell<u32>,
    /// The most calls that metadata has received in one message.
    pub largest_batch: Rc<Cell<usize>>,
    /// The error for all further changes.
    pub refuse: RefCell<Option<MetadataError>>,
    /// Applies changes, then closes the connection without a response.
    pub hang_up_on_changes: Cell<bool>,
    /// This service is not running.
    pub missing: RefCell<Option<&'static str>>,
}

impl MockNode {
    /// A node that runs the bus.
    pub fn new() -> Rc<Self> {
        let mock = Rc::new(Self::default());
        mock.add_service("bus", 2, "ready");
        mock.log.borrow_mut().push("a line".into());
        mock
    }

    /// Adds a daemon to those that init supervises.
    pub fn add_service(&self, name: &str, pid: u32, state: &str) {
        self.services.borrow_mut().push(Service {
            name: name.into(),
            pid,
            state: state.into(),
            restarts: 0,
            last_reason: String::new(),
            crashes: 0,
            crash_loops: Vec::new(),
            volume: None,
            grants: vec![("door".into(), "door".into())],
            missing: Vec::new(),
            denied: Vec::new(),
        });
    }

    /// The rights of an access key in a bucket.
    pub fn rights_of(&self, key: &str, bucket: &str) -> Rights {
        let rights = self.rights.borrow();
        let of = rights.get(&(key.to_owned(), bucket.to_owned()));
        of.copied().unwrap_or_default()
    }

    /// A bus that connects the `console` service to the mocks.
    fn bus(self: &Rc<Self>) -> Bus {
        let (ours, theirs) = Channel::pair().unwrap();
        let mock = self.clone();
        let bus = AsyncChannel::new(ours).unwrap();
        tokio::task::spawn_local(async move {
            while let Ok(Some(packet)) = bus.receive().await {
                let Numbered { id, body } =
                    wire::decode::<Connect, Numbered<ConnectCall>>(&packet.bytes).unwrap();
                let ConnectCall::Open {
                    service,
                    conversation,
                } = body
                else {
                    panic!("unexpected request for a listener");
                };
                let runs = *mock.missing.borrow() != Some(service.as_str());
                let socket = runs.then(|| mock.serve(&service, &conversation));
                let body = match &socket {
                    Some(_) => Ok(ConnectAnswer::Opened),
                    None => Err(BusError::Unavailable),
                };
                let bytes = wire::encode::<Connect>(&Numbered { id, body }).unwrap();
                let lent: Vec<_> = socket.iter().map(AsFd::as_fd).collect();
                bus.send(&bytes, &lent).await.unwrap();
            }
        });
        Bus::new(theirs).unwrap()
    }

    fn serve(self: &Rc<Self>, service: &str, conversation: &str) -> Channel {
        let mock = self.clone();
        match (service, conversation) {
            ("init" | "orchestrator", granted) if wire::speaks::<Inspect>(granted) => {
                let init = service == "init";
                serve_calls::<Inspect>(move |call| mock.inspect(init, call))
            }
            ("membership", "members") => serve_calls::<Membership>(move |call| {
                mock.count();
                if call == MembershipCall::Paths {
                    return Some(MembershipAnswer::Paths(Default::default()));
                }
                if let MembershipCall::Unconfirmed { .. } = call {
                    return Some(MembershipAnswer::Members(Vec::new()));
                }
                assert_eq!(call, MembershipCall::Members);
                let own = Member {
                    key: NodeKey([1; 32]),
                    name: "n1".into(),
                    zone: "z1".into(),
                    address: "127.0.0.1:3901".into(),
                    mesh: String::new(),
                    capacity_bytes: 5 << 30,
                    state: MemberState::Alive,
                    incarnation: 0,
                    version: "0.1.0".into(),
                    services: "metadata console".into(),
                };
                let others = mock.others.borrow().clone();
                let all = std::iter::once(own).chain(others);
                Some(MembershipAnswer::Members(all.collect()))
            }),
            ("block-store", "room") => serve_calls::<Blocks>(move |call| {
                mock.count();
                Some(Ok::<_, BlockError>(match call {
                    BlockCall::Usage => BlockAnswer::Usage(Usage {
                        capacity_bytes: 1_000,
                        free_bytes: 500,
                        files: 1,
                        packs: 1,
                        damaged: 0,
                        behind: 0,
                        settled: 0,
                    }),
                    BlockCall::Disks => BlockAnswer::Disks(vec![Default::default()]),
                    BlockCall::Inodes => BlockAnswer::Inodes(Some(Inodes {
                        total: 100,
                        free: 40,
                    })),
                    call => panic!("unexpected call {call:?}"),
                }))
            }),
            ("metadata", "keys" | "buckets" | "cluster" | "vault" | "public-objects") => {
                serve_batches::<Metadata>(self.largest_batch.clone(), move |call| {
                    mock.metadata(call)
                })
            }
            other => panic!("unexpected conversation {other:?}"),
        }
    }

    fn count(&self) {
        self.call_count.set(self.call_count.get() + 1);
    }

    fn inspect(&self, init: bool, call: InspectCall) -> Option<InspectAnswer> {
        self.count();
        Some(match (init, call) {
            (true, InspectCall::Node) => InspectAnswer::Node(Box::new(Node {
                founder: !self.joins.get(),
                machine: self.machine.borrow().clone(),
                upgrade: self.upgrade.borrow().clone(),
                ..node()
            })),
            (true, InspectCall::Processes { .. }) => {
                let names = [(1, "init"), (2, "bus")];
                InspectAnswer::Processes(names.map(|(pid, name)| process(pid, name)).into(), None)
            }
            (true, InspectCall::Services) => {
                InspectAnswer::Services(self.services.borrow().clone())
            }
            (false, InspectCall::Services) => InspectAnswer::Services(Vec::new()),
            (true, InspectCall::Logs { lines, .. }) => {
                let log = self.log.borrow();
                let last = log.iter().rev().take(lines as usize).rev();
                InspectAnswer::Logs(last.cloned().collect())
            }
            (true, InspectCall::Restart { .. }) => {
                self.restarts.set(self.restarts.get() + 1);
                InspectAnswer::Done
            }
            (true, InspectCall::Trust { nodes, is_initial }) => {
                self.trusted.borrow_mut().push((nodes, is_initial));
                InspectAnswer::Done
            }
            (true, InspectCall::WithdrawSystem { digest }) => {
                self.withdrawn.borrow_mut().push(digest);
                InspectAnswer::Done
            }
            (true, InspectCall::Disks(_)) => InspectAnswer::Disks(Vec::new()),
            (true, InspectCall::Drives(_)) => InspectAnswer::Drives(Default::default()),
            (true, InspectCall::Power(then)) => {
                self.powers.borrow_mut().push(then);
                InspectAnswer::Done
            }
            (true, InspectCall::Renew | InspectCall::RestartNode) => {
                self.restarts.set(self.restarts.get() + 1);
                InspectAnswer::Done
            }
            (true, InspectCall::Trace { for_ms, .. }) => {
                assert_eq!(for_ms, 1_000);
                InspectAnswer::Done
            }
            (true, InspectCall::Traced { .. }) => InspectAnswer::Traced(trace()),
            (false, InspectCall::Trace { service, .. }) => {
                InspectAnswer::Refused(format!("no service {service}"))
            }
            (false, InspectCall::Restart { service }) => {
                self.restarts.set(self.restarts.get() + 1);
                if self.hang_up_on_changes.get() {
                    return None;
                }
                InspectAnswer::Refused(format!("no service {service}"))
            }
            other => panic!("unexpected call for this supervisor: {other:?}"),
        })
    }

    fn metadata(&self, call: Call) -> Option<Answer> {
        self.count();
        self.answer_operation(call.operation)
    }

    fn answer_operation(&self, operation: Operation) -> Option<Answer> {
        let result = match operation {
            Operation::LookUp { lookups } => {
                let answers = lookups
                    .iter()
                    .map(|one| self.answer_operation(one.to_operation()));
                let replies = answers.map(|answer| answer?.result.ok()).collect();
                Ok(Reply::Lookups { replies })
            }
            Operation::ListKeys { after, .. } => Ok(self.list_keys(after.as_ref())),
            Operation::ListBuckets { after, .. } => Ok(self.list_buckets(after.as_ref())),
            Operation::Authorize { bucket, .. } => Ok(self.authorize(bucket.as_deref())),
            Operation::GetBucketStates {
                detail: StateDetail::Footprint,
                ..
            } if self.has_member_before_0_4.get() => {
                Err(MetadataError::Refused("an earlier release".into()))
            }
            Operation::GetBucketStates { buckets, detail } => {
                let states = buckets.iter().map(|id| Some(bucket_state(*id, detail)));
                Ok(Reply::BucketStates(states.collect()))
            }
            Operation::GetFootprint { buckets } => {
                let add = |sum: Footprint, _| sum.plus(FOOTPRINT);
                Ok(Reply::Footprint(
                    buckets.iter().fold(Footprint::default(), add),
                ))
            }
            Operation::GetObject { .. } => Err(MetadataError::NoSuchKey),
            Operation::ReadUsers(UserRead::ListShares { .. }) => Ok(Reply::Shares(Vec::new())),
            Operation::ReadUsers(UserRead::ListUsers { .. }) => Ok(Reply::Users {
                users: self.users.borrow().clone(),
                next: None,
                total: 0,
            }),
            Operation::GetTotals { .. } => Ok(Reply::Totals(None)),
            Operation::GetUsage { .. } => Ok(Reply::Usage(BucketUsage::default())),
            Operation::GetBucketSetting { .. } => Ok(Reply::Setting(None)),
            Operation::Shards => Ok(Reply::Shards(vec![Shard {
                number: 0,
                leader: true,
                term: 1,
                applied: 1,
                voters: vec!["n1".into()],
            }])),
            Operation::Roster => Ok(Reply::Roster(Some(self.roster()))),
            Operation::Layout => Ok(Reply::Layout(layout())),
            Operation::Schedule => Ok(Reply::Schedule(self.schedule.borrow().clone())),
            Operation::Health => {
                let health = self.health.borrow().clone();
                Ok(Reply::Overview(Box::new(
                    health.unwrap_or_else(|| self::health(&[2, 3])),
                )))
            }
            Operation::Safety => {
                let health = self.next_health.take().or(self.health.borrow().clone());
                let health = health.unwrap_or_else(|| self::health(&[2, 3]));
                Ok(Reply::CodedSafety(Box::new(health.into())))
            }
            Operation::VaultEntry { name } => {
                Ok(Reply::VaultEntry(self.vault.borrow().get(&name).cloned()))
            }
            Operation::ListVault {
                prefix,
                after,
                due_ms,
            } => Ok(self.list_vault(&prefix, after, due_ms)),
            Operation::SumApplicationRevisions => {
                let vault = self.vault.borrow();
                let entries = vault
                    .values()
                    .filter(|one| one.name.starts_with(protocol::volumes::VAULT_PREFIX));
                let sum = entries.map(|one| one.revision).sum();
                let sum = (!self.has_member_before_0_4.get()).then_some(sum);
                Ok(Reply::ApplicationRevisions { sum })
            }
            Operation::GetReplicaProgress { .. } => Ok(Reply::ReplicaProgress(Vec::new())),
            Operation::Clocks => Ok(Reply::Clocks(Vec::new())),
            Operation::CountLeasedReads => Ok(Reply::LeasedReads { count: 0 }),
            Operation::GetUploadUsage { .. } => Ok(Reply::UploadUsage {
                uploads: 0,
                bytes: 0,
            }),
            Operation::ListPolicies { .. }
            | Operation::ReadUsers(UserRead::FindPolicies { .. })
            | Operation::ListNonSitePolicies { .. }
            | Operation::ListSiteLogins { .. } => Ok(Reply::Policies {
                revision: 1,
                policies: Vec::new(),
                next: None,
            }),
            Operation::NoteKeyUses { .. } => Ok(Reply::Done),
            Operation::GetKeyUses { access_keys } => Ok(Reply::KeyUses {
                times_ms: vec![None; access_keys.len()],
            }),
            Operation::BackupTimes => Ok(Reply::BackupTimes(None)),
            Operation::Sweep { .. } => Ok(Reply::SweepDone {
                seen: 7,
                removed: 1,
                waiting: 2,
                until_ms: runtime::unix_ms() + 59_500,
            }),
            change => {
                self.changes.borrow_mut().push(change.clone());
                if self.hang_up_on_changes.get() {
                    return None;
                }
                match self.refuse.borrow().clone() {
                    Some(error) => Err(error),
                    None => Ok(self.change(change)),
                }
            }
        };
        Some(Answer {
            revision: 1,
            result,
        })
    }

    fn roster(&self) -> Roster {
        let mut roster = roster();
        if self.alone.get() {
            roster.nodes.retain(|node| node.name == "attic");
        }
        roster
    }

    fn change(&self, change: Operation) -> Reply {
        match change {
            Operation::EditLayout(_) | Operation::ApplyLayout { .. } => Reply::Layout(layout()),
            Operation::Change(Change::FirstKey { key }) => {
                let mut keys = self.keys.borrow_mut();
                if keys.is_empty() {
                    keys.push(key);
                }
                Reply::Key(keys[0].clone())
            }
            Operation::Change(Change::CreateKey { key }) => {
                self.keys.borrow_mut().push(key.clone());
                Reply::Key(key)
            }
            Operation::Change(Change::SetRights {
                access_key,
                bucket,
                rights,
            }) => {
                let mut all = self.rights.borrow_mut();
                all.insert((access_key, bucket), rights);
                Reply::Done
            }
            Operation::Invite { for_ms } => Reply::Invited {
                token: token(),
                expires_ms: for_ms,
            },
            Operation::Drain { .. } | Operation::RestartRolling => {
                Reply::Schedule(self.schedule.borrow().clone())
            }
            Operation::SetStanding { .. } => Reply::Roster(Some(roster())),
            Operation::CreateBucket { name, hash_key, .. } => {
                self.buckets.borrow_mut().push(name.clone());
                Reply::Bucket(Bucket {
                    id: BucketId(1),
                    name,
                    owner: String::new(),
                    created_ms: 1,
                    hash_key,
                    versioned: false,
                    aliases: Vec::new(),
                })
            }
            Operation::Change(Change::DeleteKey { .. })
            | Operation::DeleteBucket { .. }
            | Operation::Change(Change::AddAlias { .. })
            | Operation::Change(Change::RemoveAlias { .. })
            | Operation::Change(Change::SetQuota { .. })
            | Operation::Change(Change::SetBucketSetting { .. }) => Reply::Done,
            other => panic!("unexpected change {other:?}"),
        }
    }

    fn list_keys(&self, after: Option<&String>) -> Reply {
        let mut keys = self.keys.borrow().clone();
        keys.sort_by(|a, b| a.access_key.cmp(&b.access_key));
        keys.retain(|key| after.is_none_or(|after| key.access_key > *after));
        let more = keys.len() > PAGE;
        let rights = self.rights.borrow();
        let with_rights = |mut key: AccessKey| {
            key.secret_key.clear();
            let of = |((owner, bucket), rights): (&(String, String), &Rights)| {
                (*owner == key.access_key).then(|| (bucket.clone(), *rights))
            };
            let held = rights.iter().filter_map(of).collect();
            (key, held)
        };
        Reply::Keys {
            keys: keys.into_iter().take(PAGE).map(with_rights).collect(),
            more,
        }
    }

    fn list_vault(&self, prefix: &str, after: Option<String>, due_ms: Option<u64>) -> Reply {
        let (vault, after) = (self.vault.borrow(), after.unwrap_or_default());
        let listed = vault
            .values()
            .filter(|one| one.name > after && one.name.starts_with(prefix))
            .filter(|one| due_ms.is_none_or(|due_ms| one.due_ms.is_some_and(|at| at < due_ms)));
        let entries = Vec::from_iter(listed.take(VAULT_PAGE).cloned());
        let last = entries.get(VAULT_PAGE - 1);
        let next = last.map(|last| last.name.clone());
        Reply::VaultEntries { entries, next }
    }

    fn authorize(&self, name: Option<&str>) -> Reply {
        let buckets = self.buckets.borrow();
        let found = buckets.iter().find(|bucket| Some(bucket.as_str()) == name);
        Reply::Authorized {
            key: None,
            bucket: found.map(|name| Bucket {
                id: BucketId(1),
                name: name.clone(),
                owner: String::new(),
                created_ms: 1,
                hash_key: protocol::block::HashKey([0; 32]),
                versioned: false,
                aliases: Vec::new(),
            }),
            rights: Rights::default(),
            documents: protocol::bucket_settings::AccessDocuments::default(),
        }
    }

    fn list_buckets(&self, after: Option<&String>) -> Reply {
        let mut names = self.buckets.borrow().clone();
        names.sort();
        names.retain(|name| after.is_none_or(|after| name > after));
        let more = names.len() > PAGE;
        let bucket = |name| {
            let bucket = Bucket {
                id: BucketId(1),
                name,
                owner: String::new(),
                created_ms: 1,
                hash_key: protocol::block::HashKey([0; 32]),
                versioned: false,
                aliases: Vec::new(),
            };
            (bucket, BucketUsage::default())
        };
        Reply::Buckets {
            buckets: names.into_iter().take(PAGE).map(bucket).collect(),
            more,
        }
    }
}

/// The footprint of every bucket.
const FOOTPRINT: Footprint = Footprint {
    bytes: 2_000,
    objects: 3,
};

/// Only bucket 1 has functions.
fn bucket_state(id: BucketId, detail: StateDetail) -> BucketState {
    let usage = BucketUsage {
        objects: 2,
        bytes: 1_024,
        ..BucketUsage::default()
    };
    let has_footprint = detail == StateDetail::Footprint;
    BucketState {
        changed_ms: (detail == StateDetail::LastChange).then_some(7),
        footprint: has_footprint.then_some(FOOTPRINT),
        programs: (has_footprint && id == BucketId(1)).then_some(BucketId(0)),
        ..BucketState::new(usage, Versioning::Off, None)
    }
}

fn process(pid: u32, name: &str) -> Process {
    Process {
        name: name.into(),
        pid,
        host_pid: 4_000 + pid,
        resident_bytes: 1 << 20,
        proportional_bytes: 1 << 19,
        cpu_ms: 1,
        threads: 1,
        seccomp: if pid == 1 { 0 } else { 2 },
        capabilities: if pid == 1 { 0x1ff_feff_ffff } else { 1 << 12 },
        no_new_privs: true,
        descriptors: vec![(0, "/dev/null".into()), (7, "/dev/mem".into())],
        sockets: Vec::new(),
    }
}

/// Creates a connection whose calls `with` answers; returning `None` closes it. Returns the end for
/// the `console` service.
fn serve_calls<C: Conversation>(
    with: impl FnMut(C::Call) -> Option<C::Answer> + 'static,
) -> Channel {
    serve_batches::<C>(Rc::default(), with)
}

/// As [`serve_calls`], and records the most calls in one message.
fn serve_batches<C: Conversation>(
    largest: Rc<Cell<usize>>,
    mut with: impl FnMut(C::Call) -> Option<C::Answer> + 'static,
) -> Channel {
    let (ours, theirs) = Channel::pair().unwrap();
    let channel = AsyncChannel::new(ours).unwrap();
    tokio::task::spawn_local(async move {
        while let Ok(Some(packet)) = channel.receive().await {
            let (mut batch, mut calls): (&[u8], _) = (&packet.bytes, 0);
            while !batch.is_empty() {
                calls += 1;
                largest.set(largest.get().max(calls));
                let (Numbered { id, body }, rest) =
                    wire::take::<C, Numbered<C::Call>>(batch).unwrap();
                batch = rest;
                let Some(body) = with(body) else { return };
                let bytes = wire::encode::<C>(&Numbered { id, body }).unwrap();
                if channel.send(&bytes, &[]).await.is_err() {
                    return;
                }
            }
        }
    });
    theirs
}

/// The trace of a service that made two calls, got two descriptors, and was killed because of a
/// denied system call.
fn trace() -> Trace {
    Trace {
        over: true,
        covered_ms: 1_000,
        rows: vec![Row {
            side: Side::Asked,
            conversation: "connect".into(),
            call: "Open".into(),
            count: 2,
            total_us: 30,
            longest_us: 20,
            received: 2,
            given: 0,
        }],
        denied: vec![("socket".into(), 1)],
        ended: vec!["filter violation socket".into()],
    }
}

/// The token that the mock's metadata creates.
pub fn token() -> String {
    let token = protocol::token::Token {
        cluster: ClusterId([1; 16]),
        secret: [2; 32],
        key: NodeKey([1; 32]),
        mesh: ([192, 168, 1, 20], 3901).into(),
        others: Vec::new(),
    };
    token.to_text()
}
