//! The rules that apply to a single manifest. All violations are reported at once.

use super::{Call, Dial, Grant, Kind, Limits, Manifest, RESERVED_PREFIX, Serve};
use crate::endpoint::UDP_LISTENER;
use crate::{Outside, port_of};
use protocol::bus::NAME_BYTES_MAX;
use protocol::schedule::COUNT_MAX;

/// A violated rule: a quoted string that locates the offending line, and the message.
type Violation<'a> = (&'a str, String);

/// The node's own listeners, including those that exist only if configured.
const LISTENERS: [&str; 10] = [
    "s3",
    "web",
    "https",
    UDP_LISTENER,
    "http",
    "console-plain",
    "console-tls",
    "ssh",
    "control",
    "backup",
];

/// The names of init's own files in the data directory.
const RESERVED_ROOTS: [&str; 7] = ["empty", "lock", "node", "renewal", "roster", "seed", "ssh"];

impl Manifest {
    /// Every rule that the manifest breaks.
    pub(super) fn violations(&self) -> Vec<Violation<'_>> {
        let grants = self.grants.iter().enumerate();
        let dials = self.dials.iter().enumerate();
        let whole = [
            self.check_channels(),
            self.check_program(),
            self.check_root(),
            self.check_placement(),
            self.check_limits(),
        ];
        let whole = whole.into_iter().flatten();
        let names = self.names().filter_map(check_name);
        names
            .chain(grants.flat_map(|(at, grant)| self.check_grant(at, grant)))
            .chain(dials.filter_map(|(at, dial)| self.check_dial(at, dial)))
            .chain(self.serves.iter().filter_map(check_serve))
            .chain(self.calls.iter().filter_map(|call| self.check_call(call)))
            .chain(whole.map(|message| (self.name.as_str(), message)))
            .collect()
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        let callees = self.calls.iter().map(|call| &call.service);
        let services = [&self.name].into_iter().chain(callees).map(|name| {
            let rest = name.strip_prefix(RESERVED_PREFIX);
            // An application can call a built-in service, if that service's manifest allows it.
            let may_be_reserved = self.is_built_in() || (self.tree.is_some() && *name != self.name);
            rest.filter(|_| may_be_reserved).unwrap_or(name)
        });
        let others = [&self.profile]
            .into_iter()
            .chain(&self.root)
            .chain(self.grants.iter().map(|grant| &grant.name))
            .chain(self.serves.iter().map(|serve| &serve.conversation))
            .chain(&self.needs)
            .chain(self.calls.iter().map(|call| &call.conversation));
        services.chain(others.map(String::as_str))
    }

    /// `at` is the position of `grant`.
    fn check_grant<'a>(
        &self,
        at: usize,
        grant: &'a Grant,
    ) -> impl Iterator<Item = Violation<'a>> + use<'a> {
        let name = grant.name.as_str();
        let mut earlier = self.grants.iter().take(at);
        let is_duplicate = earlier.any(|other| other.name == grant.name);
        let is_optional = grant.optional && grant.kind != Kind::Listener;
        let has_reason = !grant.why.trim().is_empty();
        let violations = [
            is_duplicate.then(|| (name, format!("duplicate grant {name:?}"))),
            is_optional.then(|| (name, "only a listener can be `optional`".into())),
            check_endpoint(grant).map(|message| (name, message.into())),
            self.check_address(grant),
            (!has_reason).then(|| (name, format!("grant {name:?} has no reason in `why`"))),
        ];
        violations.into_iter().flatten()
    }

    fn check_address<'a>(&self, grant: &'a Grant) -> Option<Violation<'a>> {
        let listen = grant.listen.as_deref()?;
        let message = match grant.own_address() {
            None if listen == UDP_LISTENER && !self.is_built_in() => {
                format!("{listen:?} is reserved: a UDP socket can send to any address")
            }
            None if LISTENERS.contains(&listen) => return None,
            None => format!(
                "{listen:?} is not an address: expected IP:PORT or one of {}",
                LISTENERS.join(", ")
            ),
            Some(_) if self.program.is_none() && self.tree.is_none() => {
                "a literal address requires a `program`".into()
            }
            Some(own) if own.first.address.port() == 0 => "the port must be from 1 to 65535".into(),
            // Such a socket can send to any address.
            Some(own) if own.first.is_udp && self.tree.is_none() => {
                "UDP is reserved for `trousseau app install`".into()
            }
            Some(own) if (own.count > 1 || grant.forwarded) && self.tree.is_none() => {
                "port ranges and `forwarded` are reserved for `trousseau app install`".into()
            }
            Some(_) => return None,
        };
        Some((listen, message))
    }

    /// `at` is the position of `dial`.
    fn check_dial<'a>(&self, at: usize, dial: &'a Dial) -> Option<Violation<'a>> {
        let kind = dial.kind.as_str();
        let mut earlier = self.dials.iter().take(at);
        if earlier.any(|other| other.kind == dial.kind) {
            return Some((kind, format!("duplicate dial of kind {kind:?}")));
        }
        let is_valid = |text: &String| port_of(text).is_some();
        if dial.to.is_empty() == (dial.kind == Outside::Host) || !dial.to.iter().all(is_valid) {
            let message = "the kind \"host\" and `to = [\"HOST:PORT\"]` require each other";
            return Some((kind, message.into()));
        }
        let has_reason = !dial.why.trim().is_empty();
        (!has_reason).then(|| (kind, format!("dial {kind:?} has no reason in `why`")))
    }

    fn check_call<'a>(&self, call: &'a Call) -> Option<Violation<'a>> {
        let calls_itself = call.service == self.name && !call.across;
        let message = "a service can call itself only on other nodes: set `across = true`";
        calls_itself.then(|| (call.conversation.as_str(), message.into()))
    }

    /// Checks that the door and bus grants match what the service serves, calls and dials.
    fn check_channels(&self) -> Option<String> {
        let has = |kind| self.grants.iter().any(|grant| grant.kind == kind);
        // An installed server gains and loses clients while it runs, so it always has a door.
        let needs_door = !self.serves.is_empty() || (self.tree.is_some() && !self.on_demand);
        if needs_door != has(Kind::Door) && self.rank >= crate::SERVICE_RANK_MIN {
            let message = "`serves` and a grant of kind \"door\" require each other";
            return Some(message.into());
        }
        let needs_bus = !(self.calls.is_empty() && self.dials.is_empty() || self.creates_sockets());
        let message = "a service that calls or dials needs a grant of kind \"bus\"";
        (needs_bus && !has(Kind::Bus) && !self.on_demand).then(|| message.into())
    }

    fn check_program(&self) -> Option<String> {
        // The profile lets a process connect sockets, so only the node's own executable may use it
        // with grants.
        let is_server = self.tree.is_some()
            || self.folder.is_some()
            || !self.sites.is_empty()
            || self.site_login.is_some()
            || self.tls_site.is_some()
            || self.stops_when_idle
            || self.volume.is_some()
            || self.has_containers()
            || ["server", crate::SCRIPT_PROFILE, crate::APP_SPAWNER]
                .contains(&self.profile.as_str());
        if is_server && self.program.is_some() {
            return Some(
                "`tree`, `folder`, `sites` and the profile \"server\" are reserved for `trousseau app install`"
                    .into(),
            );
        }
        if self.on_demand && self.program.is_some() {
            return Some("`on_demand` is reserved for `trousseau function deploy`".into());
        }
        if self.helper && !self.is_built_in() {
            return Some("only a built-in service can be a `helper`".into());
        }
        if self.job.is_some() && !self.is_built_in() {
            return Some("only a built-in service can be a `job`".into());
        }
        if self.host_root.is_some() && !self.is_built_in() {
            return Some("only a built-in service can have a `host_root`".into());
        }
        if self.disks && !self.is_built_in() {
            return Some("only a built-in service can have `disks`".into());
        }
        if self.session_keys && !self.is_built_in() {
            return Some("only a built-in service can have `session_keys`".into());
        }
        if !self.live_settings.is_empty() && !self.is_built_in() {
            return Some("only a built-in service can have `live_settings`".into());
        }
        let is_foreign_daemon = self.daemon && self.program.is_some();
        is_foreign_daemon.then(|| "only a built-in service can be a `daemon`".into())
    }

    fn check_root(&self) -> Option<String> {
        let root = self
            .root
            .as_deref()
            .filter(|root| RESERVED_ROOTS.contains(root))?;
        Some(format!("root {root:?} is reserved: choose another name"))
    }

    fn check_placement(&self) -> Option<String> {
        let placement = self.placement?;
        if !(1..=COUNT_MAX).contains(&placement.count) {
            return Some(format!("placement: count must be from 1 to {COUNT_MAX}"));
        }
        // Built-in services are daemons or parts of the store, which every node needs.
        if self.program.is_none() {
            let message = "`placement` requires a `program`: built-in services run on every node";
            return Some(message.into());
        }
        // The data would stay behind when the service moves to another node.
        let has_root = self.root.is_some();
        has_root.then(|| "a service with a `placement` cannot have a `root`".into())
    }

    fn check_limits(&self) -> Option<String> {
        let limits = &self.limits;
        if limits.memory_mb == 0 || limits.processes == 0 || limits.open_files < 16 {
            let message =
                "limits: memory_mb and processes must be at least 1, open_files at least 16";
            return Some(message.into());
        }
        if limits.disk_mb.is_some() && self.root.is_none() {
            return Some("limits: disk_mb requires `root`".into());
        }
        if !(1..=1_000).contains(&limits.disk_weight) {
            return Some("limits: disk_weight must be from 1 to 1000".into());
        }
        if limits.stop_timeout_s > Some(Limits::STOP_TIMEOUT_S_MAX) {
            let max = Limits::STOP_TIMEOUT_S_MAX;
            return Some(format!("limits: stop_timeout_s must be at most {max}"));
        }
        let is_valid_weight = (1..=10_000).contains(&limits.cpu_weight);
        (!is_valid_weight).then(|| "limits: cpu_weight must be from 1 to 10000".into())
    }
}

/// Checks `listen` and `peer` against the kind of the grant; returns the violated rule.
fn check_endpoint(grant: &Grant) -> Option<&'static str> {
    match (grant.kind, &grant.listen, &grant.peer) {
        (Kind::Listener, Some(_), None) | (Kind::Edge, None, Some(_)) => None,
        (Kind::Listener, ..) => Some("a listener needs `listen` and no `peer`"),
        (Kind::Edge, ..) => Some("an edge needs `peer` and no `listen`"),
        (_, None, None) => None,
        _ => Some("`listen` is only for listeners, and `peer` only for edges"),
    }
}

fn check_name(name: &str) -> Option<Violation<'_>> {
    let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b':');
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed);
    let message =
        format!("invalid name {name:?}: use 1 to {NAME_BYTES_MAX} of a-z, 0-9, '-' and ':'");
    (!is_name).then_some((name, message))
}

/// The rule that the combination of `to`, `across` and `strangers` violates.
fn check_serve(serve: &Serve) -> Option<Violation<'_>> {
    let conversation = serve.conversation.as_str();
    let message = match (serve.strangers, serve.across, serve.to.is_empty()) {
        (true, true, _) => "cannot have both `across` and `strangers`",
        (true, false, false) => "has `strangers`, so `to` must be empty",
        (false, _, true) if !serve.installed_servers => "has no clients: `to` is empty",
        _ => return None,
    };
    Some((conversation, format!("{conversation:?} {message}")))
}
