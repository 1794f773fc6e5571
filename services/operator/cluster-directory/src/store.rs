//! Plans the users' profiles, the groups, the buckets and the keys, in this order. No I/O.

mod buckets;
mod keys;
mod protection;
mod users;

use crate::Result;
use crate::directory::Directory;
use crate::format::{Cluster, Document, Group};
use crate::observed::Observed;
use crate::plan::{Action, Plan, Step, differences};
use protocol::metadata::is_user_name;
use s3_wire::policy::{Policy, PolicyOwner};

struct Planner<'a> {
    directory: &'a Directory,
    observed: &'a Observed,
    plan: &'a mut Plan,
    /// The cluster after the steps so far.
    result: Cluster,
}

/// Returns the resulting cluster.
pub(crate) fn plan(directory: &Directory, observed: &Observed, plan: &mut Plan) -> Result<Cluster> {
    let (declared, result) = (&directory.cluster, observed.cluster.clone());
    let mut planner = Planner {
        directory,
        observed,
        plan,
        result,
    };
    planner.prune();
    planner.users()?;
    for (name, group) in &declared.group {
        planner.group(name, group.clone())?;
    }
    planner.free_domains()?;
    planner.concurrently(&declared.bucket, |planner, (name, bucket)| {
        planner.bucket(name, bucket.clone())
    })?;
    for (name, key) in &declared.key {
        planner.key(name, key.clone())?;
    }
    Ok(planner.result)
}

impl Planner<'_> {
    /// Plans items whose steps may run at the same time, because each waits for other homes.
    fn concurrently<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        plan_item: impl Fn(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        let (first, mut sequences) = (self.plan.steps.len(), Vec::new());
        for item in items {
            plan_item(self, item)?;
            sequences.extend(Some(self.plan.steps.split_off(first)).filter(|one| !one.is_empty()));
        }
        if !sequences.is_empty() {
            self.plan
                .steps
                .push((String::new(), Step::Concurrent(sequences)));
        }
        Ok(())
    }

    /// Comes first, because it frees names.
    fn prune(&mut self) {
        let (declared, observed) = (&self.directory.cluster, self.observed);
        let mut keeps = |kind: &str, name: &str, obstacle: Option<&str>| {
            let subject = format!("{kind} {name}");
            let removes = self.plan.removes(self.directory, &subject, obstacle);
            if removes {
                self.plan.command(&subject, &[kind, "delete", name], None);
            }
            !removes
        };
        let Cluster {
            bucket, key, group, ..
        } = &mut self.result;
        key.retain(|name, _| {
            let obstacle = name
                .starts_with('@')
                .then_some("the owner of a bucket has created it");
            declared.key.contains_key(name) || keeps("key", name, obstacle)
        });
        group.retain(|name, _| {
            let obstacle = observed
                .groups_in_use
                .get(name)
                .map(|_| "users have shared buckets with it");
            let mut applications = observed.installed();
            let is_used = applications.any(|one| one.server.login.all_groups().contains(name));
            let obstacle = obstacle.or(is_used.then_some("an application admits it"));
            let mut logins = bucket.values().filter_map(|one| one.login.as_ref());
            let has_site = logins.any(|groups| groups.contains(name));
            let obstacle = obstacle.or(has_site.then_some("a site admits it"));
            declared.group.contains_key(name) || keeps("group", name, obstacle)
        });
        bucket.retain(|name, current| {
            let is_used = || {
                observed
                    .installed()
                    .any(|one| one.server.buckets.contains(name))
            };
            let obstacle = observed
                .buckets_with_data
                .get(name)
                .map(|_| "it may have data, so only `bucket delete` removes it");
            // An empty bucket can hold the password of an application's site.
            let obstacle = obstacle.or(current.is_protected().then_some("it protects a site"));
            declared.bucket.contains_key(name)
                || self.directory.recipe_buckets.contains(name)
                || keeps(
                    "bucket",
                    name,
                    obstacle.or(is_used().then_some("an application uses it")),
                )
        });
        for one in bucket.values_mut() {
            one.groups.retain(|name, _| group.contains_key(name));
        }
        for one in key.values_mut() {
            one.buckets.retain(|name, _| {
                bucket.contains_key(name) || observed.other_buckets.contains(name)
            });
        }
    }

    fn group(&mut self, name: &str, declared: Group) -> Result<()> {
        let (subject, current) = (&format!("group {name}"), self.result.group.remove(name));
        if !is_user_name(name) {
            return Err(self.directory.mistake(
                &["group", name],
                format!("{name:?} is not a valid name of a group"),
            ));
        }
        if current.is_none() {
            self.plan.command(subject, &["group", "create", name], None);
        }
        let old = current
            .clone()
            .and_then(|one| one.members)
            .unwrap_or_default();
        let mut new = declared.members.unwrap_or(old.clone());
        new.retain(|user| self.has_user(subject, user));
        for (action, users) in [("remove", &old - &new), ("add", &new - &old)] {
            self.concurrently(users, |planner, user| {
                planner
                    .plan
                    .command(subject, &["group", action, name, &user], None);
                Ok(())
            })?;
        }
        let target = Group { members: Some(new) };
        self.plan.record(
            Action::on(current.as_ref()),
            subject,
            differences(current.as_ref(), &target),
        );
        self.result.group.insert(name.into(), target);
        Ok(())
    }

    /// Users come from invitations and backups, so a missing one is no mistake.
    fn has_user(&mut self, subject: &str, user: &str) -> bool {
        let exists = self.observed.users.contains(user);
        self.plan
            .waiting
            .extend((!exists).then(|| format!("{subject}: there is no user {user} yet")));
        exists
    }

    /// The input of the command that sets a policy.
    fn checked(
        &self,
        keys: &[&str],
        policy: Option<Document>,
        owner: PolicyOwner<'_>,
    ) -> Result<Option<String>> {
        match policy
            .as_ref()
            .map(|one| Policy::parse_new(one.0.as_bytes(), owner))
        {
            Some(Err(error)) => Err(self.directory.mistake(keys, error.message)),
            _ => Ok(policy.map(|one| one.0)),
        }
    }
}
