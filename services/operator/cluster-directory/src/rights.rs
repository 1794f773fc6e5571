//! Who has which right before and after a plan, and the rules. The rights of applications come from
//! the graph of `caps --can`, for the manifests that the node would generate.

use crate::Result;
use crate::directory::Directory;
use crate::format::{Access, Bucket, Cluster, Document, Key, items, word};
use manifests::{BuiltIn, OUTSIDE, Policy, Reach};
use s3_wire::policy::PolicyOwner;
use serde::Serialize;
use servers::Server;
use std::collections::BTreeSet;
use std::fmt;

const EVERYBODY: &str = "everybody";

/// One state of the cluster.
pub(crate) struct World<'a> {
    cluster: &'a Cluster,
    servers: Vec<Server>,
    policy: Policy,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct RightChange {
    who: String,
    right: String,
    gained: bool,
}

/// The holder, the right, and whether it is allowed rather than denied.
#[derive(Default)]
struct Rights(BTreeSet<(String, String, bool)>);

pub(crate) fn changes(before: &World<'_>, after: &World<'_>) -> Vec<RightChange> {
    let rights = |world: &World<'_>, other: &World<'_>| {
        let mut all = world.rights();
        for name in world
            .with_sites(false)
            .intersection(&other.with_sites(true))
        {
            all.add(EVERYBODY, format!("visit {name} without a login"));
        }
        // This also shows the site of an application, whose bucket is private.
        for (name, bucket) in &world.cluster.bucket {
            let counterpart = other.cluster.bucket.get(name);
            if !bucket.is_protected() && counterpart.is_some_and(Bucket::is_protected) {
                all.add(
                    EVERYBODY,
                    format!("visit site {name} without a login or password"),
                );
            }
        }
        all.0
    };
    let (before, after) = (rights(before, after), rights(after, before));
    let change = |one @ (who, right, is_allowed): &(String, String, bool)| RightChange {
        who: who.clone(),
        right: right.clone(),
        gained: after.contains(one) == *is_allowed,
    };
    before.symmetric_difference(&after).map(change).collect()
}

/// The rights that exist only between the start of the restored applications and their update.
pub(crate) fn temporary(
    before: &World<'_>,
    restored: &World<'_>,
    after: &World<'_>,
) -> Vec<RightChange> {
    let existing = BTreeSet::from_iter(changes(after, before));
    let mut all = changes(after, restored);
    all.retain(|one| one.gained && !existing.contains(one));
    for one in &mut all {
        one.right += " (from the backup, until the update)";
    }
    all
}

impl fmt::Display for RightChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, action) = if self.gained {
            ('+', "gains")
        } else {
            ('-', "loses")
        };
        write!(f, "{sign} {} {action}: {}", self.who, self.right)
    }
}

impl<'a> World<'a> {
    pub(crate) fn new(
        built_in: BuiltIn<'_>,
        cluster: &'a Cluster,
        servers: Vec<Server>,
    ) -> Result<Self> {
        let complete = Vec::from_iter(
            servers
                .iter()
                .zip(0..)
                .map(|(one, number)| one.clone().with_placeholders(number)),
        );
        let manifests = servers::manifests(&complete, &servers::Secrets::of_host())?;
        let policy = Policy::with_extra(built_in, &manifests).map_err(|why| why.to_string())?;
        Ok(Self {
            cluster,
            servers,
            policy,
        })
    }

    pub(crate) fn check_rules(&self, directory: &Directory) -> Result<()> {
        for (index, rule) in directory.cluster.rule.iter().enumerate() {
            let why = match self.reach(&rule.from, &rule.never) {
                Reach::Never(_) => continue,
                Reach::Unknown(name) => format!(
                    "the rule names {name:?}, which would not exist; see `trousseau caps --help`"
                ),
                Reach::Path(steps) => format!(
                    "refused, because {} must never reach {}:\n  {}",
                    rule.from,
                    rule.never,
                    steps.join("\n  ")
                ),
            };
            return Err(directory.mistake(&["rule", &index.to_string()], why));
        }
        Ok(())
    }

    /// Fails if the start of the restored applications breaks a rule that holds `before`. A rule
    /// may name something that only a later step creates.
    pub(crate) fn check_restored(&self, before: &Self, directory: &Directory) -> Result<()> {
        for (index, rule) in directory.cluster.rule.iter().enumerate() {
            let (from, never) = (&rule.from, &rule.never);
            if let Reach::Path(steps) = self.reach(from, never)
                && !matches!(before.reach(from, never), Reach::Path(_))
            {
                let why = format!(
                    "refused, because restored applications start with their rights in the backup, and {from} must never reach {never}:\n  {}\nTo allow this until their update, apply once without this rule. To leave an application stopped, remove its declaration and the rules that name it",
                    steps.join("\n  ")
                );
                return Err(directory.mistake(&["rule", &index.to_string()], why));
            }
        }
        Ok(())
    }

    fn reach(&self, from: &str, never: &str) -> Reach {
        if let (EVERYBODY, Some(name)) = (from, never.strip_prefix("bucket:")) {
            return match self.cluster.bucket.get(name) {
                None => Reach::Unknown(never.into()),
                Some(bucket) if is_public(name, bucket) => {
                    Reach::Path(vec![format!("the policy of {name} is public")])
                }
                Some(_) => Reach::Never(BTreeSet::new()),
            };
        }
        match self
            .policy
            .can(&self.policy.full_name(from), &self.policy.full_name(never))
        {
            // A named host can be on the internet, too.
            Reach::Never(_) if never == "outside:internet" => self.reach(from, "outside:host"),
            reach => reach,
        }
    }

    fn rights(&self) -> Rights {
        let mut all = Rights::default();
        self.servers
            .iter()
            .for_each(|server| self.add_application(server, &mut all));
        for (name, bucket) in &self.cluster.bucket {
            self.add_bucket(name, bucket, &mut all);
        }
        for (name, key) in &self.cluster.key {
            all.add_key(&format!("key {name}"), key);
        }
        for name in self.cluster.group.keys() {
            self.members(name)
                .for_each(|user| all.add(&user, format!("use what is shared with group {name}")));
        }
        for role in ["admin", "inspect"] {
            let keys = self
                .cluster
                .settings
                .get("ssh")
                .and_then(|ssh| ssh.get(role)?.as_array());
            for key in keys.into_iter().flatten().filter_map(toml::Value::as_str) {
                all.add(key, format!("log in to all nodes as {role}"));
            }
        }
        all
    }

    fn add_application(&self, server: &Server, all: &mut Rights) {
        let name = &server.name;
        self.add_login(server, all);
        server
            .sites
            .iter()
            .for_each(|site| all.add(name, format!("serve the site {site}")));
        server
            .listen
            .iter()
            .for_each(|one| all.add(name, format!("listen on {one}")));
        let containers = self
            .policy
            .get(name)
            .into_iter()
            .flat_map(|manifest| &manifest.containers);
        let mut holders = Vec::from_iter(containers.map(|(container, rights)| {
            (
                format!("{name}/{container}"),
                rights.connections.hosts.clone(),
                rights.connections.has_s3,
            )
        }));
        if holders.is_empty() {
            holders.push((name.clone(), server.hosts.clone(), true));
        }
        for (who, hosts, has_s3) in holders {
            // No path leads back to its origin, so the answer lists everything else.
            if let Reach::Never(reached) = self.policy.can(&who, &who) {
                let shown = reached.iter().filter(|target| self.is_shown(name, target));
                shown.for_each(|target| all.add(&who, format!("reach {target}")));
            }
            hosts
                .iter()
                .for_each(|host| all.add(&who, format!("connect to {host}")));
            for bucket in server.buckets.iter().filter(|_| has_s3) {
                all.add_access(&who, bucket, &[Access::Read, Access::Write].into());
            }
        }
    }

    fn add_login(&self, server: &Server, all: &mut Rights) {
        let Server { name, login, .. } = server;
        for (groups, method) in [(&login.groups, ""), (&login.ldap_groups, " with LDAP")] {
            for group in groups {
                for who in self.members(group).chain([format!("group {group}")]) {
                    all.add(&who, format!("log in to {name}{method}"));
                }
            }
        }
        for group in &login.ldap_groups {
            all.add(name, format!("list the users of group {group}"));
        }
        for redirect in &login.redirects {
            all.add(name, format!("receive logins at {redirect}"));
        }
        if login.is_public {
            all.add(name, "complete logins without its secret");
        }
        for path in &login.exempt {
            all.add(EVERYBODY, format!("visit {path} of {name} without a login"));
        }
    }

    /// The applications with sites whose `--require-login` has this value.
    fn with_sites(&self, is_required: bool) -> BTreeSet<&String> {
        let all = self.servers.iter().filter(|one| !one.sites.is_empty());
        let selected = all.filter(|one| one.login.is_required == is_required);
        selected.map(|one| &one.name).collect()
    }

    /// Leaves out the services and descriptors that only implement another right.
    fn is_shown(&self, application: &str, target: &str) -> bool {
        OUTSIDE.contains(&target)
            || target.starts_with("folder:")
            || target
                .split_once('/')
                .is_some_and(|(name, _)| name == application)
            || self.servers.iter().any(|one| one.name == target)
    }

    fn add_bucket(&self, name: &str, bucket: &Bucket, all: &mut Rights) {
        for (user, access) in &bucket.users {
            all.add_access(&format!("user {user}"), name, access);
        }
        for (group, access) in &bucket.groups {
            for who in self.members(group).chain([format!("group {group}")]) {
                all.add_access(&who, name, access);
            }
        }
        for group in bucket.login.iter().flatten() {
            for who in self.members(group).chain([format!("group {group}")]) {
                all.add(&who, format!("log in to site {name}"));
            }
        }
        for path in &bucket.login_exempt {
            all.add(
                EVERYBODY,
                format!("visit {path} of site {name} without a login"),
            );
        }
        if bucket.password.is_some() {
            all.add("anyone with its password", format!("visit site {name}"));
        }
        if bucket.public && !bucket.is_protected() {
            all.add_access(EVERYBODY, name, &[Access::Read].into());
        }
        bucket
            .policy
            .iter()
            .for_each(|policy| all.add_policy(EVERYBODY, policy));
    }

    fn members(&self, group: &str) -> impl Iterator<Item = String> {
        let members = self
            .cluster
            .group
            .get(group)
            .and_then(|one| one.members.as_ref());
        members
            .into_iter()
            .flatten()
            .map(|user| format!("user {user}"))
    }
}

impl Rights {
    fn add(&mut self, who: &str, right: impl Into<String>) {
        self.0.insert((who.into(), right.into(), true));
    }

    fn add_access(&mut self, who: &str, bucket: &str, access: &BTreeSet<Access>) {
        for one in access {
            let action = match one {
                Access::Read => "read",
                Access::Write => "write to",
                Access::Owner => "manage",
            };
            self.add(who, format!("{action} bucket {bucket}"));
        }
    }

    fn add_key(&mut self, who: &str, key: &Key) {
        key.role
            .iter()
            .for_each(|role| self.add(who, format!("the role {role}")));
        match &key.policy {
            // A policy replaces the other rights.
            Some(policy) => self.add_policy(who, policy),
            None if key.root => self.add(who, "all rights"),
            None => key
                .buckets
                .iter()
                .for_each(|(bucket, access)| self.add_access(who, bucket, access)),
        }
        if key.create_buckets {
            self.add(who, "create buckets");
        }
    }

    /// One right for each statement and principal. `holder` has those that name nobody.
    fn add_policy(&mut self, holder: &str, policy: &Document) {
        let json = policy.json();
        let statements = json.get("Statement").into_iter().flat_map(items);
        for mut statement in statements.filter_map(|one| one.as_object().cloned()) {
            let [_, effect, principal] =
                ["Sid", "Effect", "Principal"].map(|field| statement.remove(field));
            let principal = principal.unwrap_or("*".into());
            let parts = statement
                .iter()
                .map(|(field, value)| format!("{field} {value}"));
            let right = Vec::from_iter(parts).join(", ");
            for who in items(principal.get("AWS").unwrap_or(&principal)) {
                let who = if who == "*" { holder.into() } else { word(who) };
                self.0
                    .insert((who, right.clone(), effect != Some("Deny".into())));
            }
        }
    }
}

fn is_public(name: &str, bucket: &Bucket) -> bool {
    let parse = |one: Document| {
        s3_wire::policy::Policy::parse(one.0.as_bytes(), PolicyOwner::Bucket(name)).ok()
    };
    bucket
        .document(name)
        .and_then(parse)
        .is_some_and(|policy| policy.is_public())
}
