//! Asks the node for the current state.

use crate::format::{Bucket, Cluster, Group, Key, Named};
use crate::{Node, Result};
use app_commands::{Command, Description};
use node_client::running_node::{field, query};
use serde::Deserialize;
use serde_json::from_value;
use servers::State;
use std::collections::BTreeSet;

/// The number of sites that one command names.
const SITES_PER_QUERY: usize = 16;

#[derive(Default)]
pub(crate) struct Observed {
    /// Without the applications.
    pub(crate) cluster: Cluster,
    /// Includes the uninstalled ones, whose data is kept.
    pub(crate) applications: Vec<Description>,
    /// The applications with their data on one other node, and that node.
    pub(crate) elsewhere: Named<String>,
    pub(crate) users: BTreeSet<String>,
    /// The names and aliases of the buckets of users and of the system.
    pub(crate) other_buckets: BTreeSet<String>,
    pub(crate) buckets_with_data: BTreeSet<String>,
    /// Only for `--prune`: the groups with which users have shared their buckets.
    pub(crate) groups_in_use: BTreeSet<String>,
    /// By the name of the key, if they were requested.
    pub(crate) key_secrets: Named<String>,
    /// The same for the hashes of passwords, by the name of the bucket.
    pub(crate) password_hashes: Named<String>,
    /// Counts the changes of the settings, including those of secrets.
    pub(crate) settings_serial: u64,
    /// Why this node cannot have the cluster's settings.
    pub(crate) settings_problem: Option<String>,
}

#[derive(Deserialize)]
struct Row {
    declared: Bucket,
    has_data: bool,
}

#[derive(Deserialize)]
struct Accounts {
    users: BTreeSet<String>,
    profiles: Named<crate::format::User>,
    groups: Named<Group>,
    keys: Named<Key>,
    user_domains: BTreeSet<(String, String)>,
    local_applications: Named<String>,
}

#[derive(Deserialize)]
struct BucketPage {
    buckets: Named<Row>,
    others: Vec<String>,
    groups: Vec<String>,
    next: Option<String>,
}

impl Observed {
    /// A restored application counts as installed if it is `declared`.
    pub(crate) fn read(
        node: Node<'_>,
        declared: Vec<String>,
        with_secrets: bool,
        prunes: bool,
    ) -> Result<Self> {
        let accounts: Accounts = from_value(query(node.data, &["declarations", "accounts"])?)?;
        let mut all = Self {
            applications: describe(node, Command::DescribeWithRestored(declared))?,
            users: accounts.users,
            ..Self::default()
        };
        let local = accounts.local_applications.into_iter();
        all.elsewhere = local
            .filter(|(name, _)| all.application(name).is_none())
            .collect();
        all.cluster.key = accounts.keys;
        all.cluster.user = accounts.profiles;
        all.cluster.group = accounts.groups;
        all.read_buckets(node, &accounts.user_domains, prunes)?;
        if with_secrets {
            all.key_secrets = from_value(query(node.data, &["declarations", "secrets"])?)?;
            all.read_password_hashes(node)?;
        }
        match node.settings(&["show"], None) {
            Ok(shown) => {
                all.cluster.settings =
                    crate::directory::parse_toml("settings".as_ref(), field(&shown, "text"))?;
                all.settings_serial = from_value(shown.get("serial").cloned().unwrap_or_default())?;
            }
            Err(why) => all.settings_problem = Some(why.to_string()),
        }
        Ok(all)
    }

    fn read_password_hashes(&mut self, node: Node<'_>) -> Result<()> {
        let buckets = self.cluster.bucket.iter();
        let names = buckets.filter_map(|(name, one)| one.password.as_ref().map(|_| name.as_str()));
        for names in Vec::from_iter(names).chunks(SITES_PER_QUERY) {
            let words = [&["declarations", "passwords"], names].concat();
            self.password_hashes
                .append(&mut from_value(query(node.data, &words)?)?);
        }
        Ok(())
    }

    fn read_buckets(
        &mut self,
        node: Node<'_>,
        user_domains: &BTreeSet<(String, String)>,
        with_shares: bool,
    ) -> Result<()> {
        let mut after: Option<String> = None;
        loop {
            let words = Vec::from_iter(
                ["declarations", "buckets"]
                    .into_iter()
                    .chain(after.as_deref())
                    .chain(with_shares.then_some("--shares")),
            );
            let page: BucketPage = from_value(query(node.data, &words)?)?;
            self.other_buckets.extend(page.others);
            self.groups_in_use.extend(page.groups);
            for (
                name,
                Row {
                    mut declared,
                    has_data,
                },
            ) in page.buckets
            {
                let is_of_user =
                    |domain: &String| user_domains.contains(&(domain.clone(), name.clone()));
                self.other_buckets
                    .extend(declared.domains.extract_if(.., is_of_user));
                declared.shorten(&name);
                self.buckets_with_data
                    .extend(has_data.then(|| name.clone()));
                self.cluster.bucket.insert(name, declared);
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    pub(crate) fn installed(&self) -> impl Iterator<Item = &Description> {
        self.applications
            .iter()
            .filter(|one| one.server.state != State::Stopped)
    }

    pub(crate) fn application(&self, name: &str) -> Option<&Description> {
        self.installed().find(|one| one.server.name == name)
    }

    /// Whether the cluster has nothing but its first key, and perhaps settings and users.
    pub(crate) fn is_empty(&self) -> bool {
        let Cluster {
            bucket, key, group, ..
        } = &self.cluster;
        bucket.len() + key.len() + group.len() + self.other_buckets.len() + self.applications.len()
            == 0
    }

    /// One sentence for each thing that a directory cannot cover through this node.
    pub(crate) fn gaps(&self) -> Vec<String> {
        let elsewhere = self.elsewhere.iter().map(|(name, node)| {
            format!("app {name} is left out, because it is only on the node {node}")
        });
        let old = self.installed().filter(|one| !has_sources(one));
        let old = old.map(|one| format!("app {} is left out until it is installed again, because an earlier release did not keep its sources", one.server.name));
        let settings = self
            .settings_problem
            .iter()
            .map(|why| format!("the settings are left out: {why}"));
        elsewhere.chain(old).chain(settings).collect()
    }
}

pub(crate) fn has_sources(one: &Description) -> bool {
    let first = one.server.sources.first();
    first.is_some_and(|first| !apps::is_compose_file(first.as_ref()) || !one.files.0.is_empty())
}

pub(crate) fn describe(node: Node<'_>, command: Command) -> Result<Vec<Description>> {
    let (_, all) = (node.manage)(node.data, command)?;
    Ok(from_value(all)?)
}
