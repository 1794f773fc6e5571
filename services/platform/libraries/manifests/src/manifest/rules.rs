//! The rules that apply to a single manifest. All violations are reported at once.

use super::{Call, Dial, Grant, Kind, Manifest, Serve};
use protocol::bus::NAME_BYTES_MAX;
use protocol::schedule::COUNT_MAX;

/// A broken rule: a word that the broken line contains, and the message.
type Broken<'a> = (&'a str, String);

/// The listeners that every node has, or can have by its configuration.
const LISTENERS: [&str; 9] = [
    "s3",
    "web",
    "https",
    "http",
    "console-plain",
    "console-tls",
    "ssh",
    "control",
    "backup",
];

/// What init keeps in the data directory.
const OF_INIT: [&str; 7] = ["empty", "lock", "node", "renewal", "roster", "seed", "ssh"];

impl Manifest {
    /// Every rule that the manifest breaks.
    pub(super) fn broken_rules(&self) -> Vec<Broken<'_>> {
        let grants = self.grants.iter().enumerate();
        let dials = self.dials.iter().enumerate();
        let whole = [
            self.broken_channels(),
            self.broken_program(),
            self.broken_root(),
            self.broken_placement(),
            self.broken_limits(),
        ];
        let whole = whole.into_iter().flatten();
        let names = self.names().filter_map(broken_name);
        names
            .chain(grants.flat_map(|(at, grant)| self.broken_grant(at, grant)))
            .chain(dials.filter_map(|(at, dial)| self.broken_dial(at, dial)))
            .chain(self.serves.iter().filter_map(broken_serve))
            .chain(self.calls.iter().filter_map(|call| self.broken_call(call)))
            .chain(whole.map(|what| (self.name.as_str(), what)))
            .collect()
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        let calls = self.calls.iter();
        [&self.name, &self.profile]
            .into_iter()
            .chain(&self.root)
            .chain(self.grants.iter().map(|grant| &grant.name))
            .chain(self.serves.iter().map(|serve| &serve.conversation))
            .chain(&self.needs)
            .chain(calls.flat_map(|call| [&call.service, &call.conversation]))
    }

    /// `at` is the position of `grant`.
    fn broken_grant<'a>(
        &self,
        at: usize,
        grant: &'a Grant,
    ) -> impl Iterator<Item = Broken<'a>> + use<'a> {
        let name = grant.name.as_str();
        let mut earlier = self.grants.iter().take(at);
        let is_second = earlier.any(|other| other.name == grant.name);
        let is_optional = grant.optional && grant.kind != Kind::Listener;
        let has_reason = !grant.why.trim().is_empty();
        let broken = [
            is_second.then(|| (name, format!("two grants are named {name:?}"))),
            is_optional.then(|| (name, "only a listener is `optional`".into())),
            broken_ends(grant).map(|what| (name, what.into())),
            self.broken_address(grant),
            (!has_reason).then(|| (name, format!("grant {name:?} has no reason in `why`"))),
        ];
        broken.into_iter().flatten()
    }

    fn broken_address<'a>(&self, grant: &'a Grant) -> Option<Broken<'a>> {
        let listen = grant.listen.as_deref()?;
        let what = match grant.own_address() {
            None if LISTENERS.contains(&listen) => return None,
            None => format!(
                "{listen:?} is no address: write one like \"127.0.0.1:8080\", or one that the node has: {}",
                LISTENERS.join(", ")
            ),
            Some(_) if self.program.is_none() && self.tree.is_none() => {
                "only a service with a `program` has an address of its own".into()
            }
            Some(address) if address.port() == 0 => "choose a port from 1 to 65535".into(),
            Some(_) => return None,
        };
        Some((listen, what))
    }

    /// `at` is the position of `dial`.
    fn broken_dial<'a>(&self, at: usize, dial: &'a Dial) -> Option<Broken<'a>> {
        let kind = dial.kind.as_str();
        let mut earlier = self.dials.iter().take(at);
        if earlier.any(|other| other.kind == dial.kind) {
            return Some((kind, format!("two dials are of the kind {kind:?}")));
        }
        let has_reason = !dial.why.trim().is_empty();
        (!has_reason).then(|| (kind, format!("dial {kind:?} has no reason in `why`")))
    }

    fn broken_call<'a>(&self, call: &'a Call) -> Option<Broken<'a>> {
        let calls_itself = call.service == self.name && !call.across;
        let what = "a service calls itself only on other nodes, with `across`";
        calls_itself.then(|| (call.conversation.as_str(), what.into()))
    }

    /// The channels of the bus follow from what the service serves, calls and dials.
    fn broken_channels(&self) -> Option<String> {
        let has = |kind| self.grants.iter().any(|grant| grant.kind == kind);
        if self.serves.is_empty() == has(Kind::Door) && self.rank >= crate::SERVICE_RANK_MIN {
            let what =
                "a service that serves has a grant of kind \"door\", and only such a one has it";
            return Some(what.into());
        }
        let asks = !self.calls.is_empty() || !self.dials.is_empty();
        let what = "a service that calls or dials needs a grant of kind \"bus\"";
        (asks && !has(Kind::Bus) && !self.on_demand).then(|| what.into())
    }

    fn broken_program(&self) -> Option<String> {
        // The profile lets a process connect sockets, so only the node's own program may hold
        // grants under it.
        let is_server = self.tree.is_some()
            || self.folder.is_some()
            || self.site.is_some()
            || self.profile == "server";
        if is_server && self.program.is_some() {
            return Some(
                "`tree`, `folder`, `site` and the profile \"server\" belong to `trousseau install`"
                    .into(),
            );
        }
        if self.on_demand && self.program.is_some() {
            return Some("`on_demand` belongs to `trousseau function deploy`".into());
        }
        let starts_another = self.daemon && self.program.is_some();
        starts_another.then(|| "a daemon is built in: init starts no other program".into())
    }

    fn broken_root(&self) -> Option<String> {
        let root = self.root.as_deref().filter(|root| OF_INIT.contains(root))?;
        Some(format!(
            "root {root:?} belongs to the node: choose another name"
        ))
    }

    fn broken_placement(&self) -> Option<String> {
        let placement = self.placement?;
        if !(1..=COUNT_MAX).contains(&placement.count) {
            return Some(format!("placement: count from 1 to {COUNT_MAX}"));
        }
        // Built-in services are daemons or parts of the store, which every node needs.
        if self.program.is_none() {
            let what = "only a service with a `program` of its own has a placement: what is built in runs on every node";
            return Some(what.into());
        }
        // Its data would not move to another node with it.
        let stays = self.root.is_some();
        stays.then(|| "a service with a placement keeps nothing on a node: it has no `root`".into())
    }

    fn broken_limits(&self) -> Option<String> {
        let limits = &self.limits;
        if limits.memory_mb == 0 || limits.processes == 0 || limits.open_files < 16 {
            let what = "limits: memory_mb and processes of at least 1, open_files of at least 16";
            return Some(what.into());
        }
        if limits.disk_mb.is_some() && self.root.is_none() {
            return Some("limits: disk_mb is the size of `root`, which is missing".into());
        }
        if !(1..=1_000).contains(&limits.disk_weight) {
            return Some("limits: disk_weight from 1 to 1000".into());
        }
        let is_share = (1..=10_000).contains(&limits.cpu_weight);
        (!is_share).then(|| "limits: cpu_weight from 1 to 10000".into())
    }
}

/// The rule that `listen` and `peer` break.
fn broken_ends(grant: &Grant) -> Option<&'static str> {
    match (grant.kind, &grant.listen, &grant.peer) {
        (Kind::Listener, Some(_), None) | (Kind::Edge, None, Some(_)) => None,
        (Kind::Listener, ..) => Some("a listener has `listen` and no `peer`"),
        (Kind::Edge, ..) => Some("an edge has `peer` and no `listen`"),
        (_, None, None) => None,
        _ => Some("only a listener has `listen`, only an edge `peer`"),
    }
}

fn broken_name(name: &String) -> Option<Broken<'_>> {
    let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b':');
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed);
    let what = format!("{name:?} is not a name: a-z, 0-9, '-' and ':', at most {NAME_BYTES_MAX}");
    (!is_name).then_some((name.as_str(), what))
}

/// The rule that the combination of `to`, `across` and `strangers` violates.
fn broken_serve(serve: &Serve) -> Option<Broken<'_>> {
    let conversation = serve.conversation.as_str();
    let what = match (serve.strangers, serve.across, serve.to.is_empty()) {
        (true, true, _) => "is for members by `across`, or for strangers, not for both",
        (true, false, false) => "is for strangers, so `to` is empty",
        (false, _, true) => "is served to nobody: `to` is empty",
        _ => return None,
    };
    Some((conversation, format!("{conversation:?} {what}")))
}
