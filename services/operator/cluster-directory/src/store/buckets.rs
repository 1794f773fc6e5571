//! `[bucket.NAME]`.

use super::Planner;
use crate::Result;
use crate::format::{Access, Bucket, Website};
use crate::plan::{Action, differences};
use protocol::metadata::ALIASES_MAX;
use s3_wire::names::{validate_bucket_name, validate_name_or_alias};
use s3_wire::policy::PolicyOwner;
use s3_wire::settings::WebsiteConfiguration;
use std::collections::BTreeSet;

impl Planner<'_> {
    /// Checks that each name has one holder, and removes domains before another bucket gets them.
    pub(super) fn free_domains(&mut self) -> Result<()> {
        let declared = &self.directory.cluster.bucket;
        let mut taken = BTreeSet::from_iter(&self.observed.other_buckets);
        for (name, old) in &self.result.bucket {
            let Some(new) = declared.get(name) else {
                taken.extend(old.domains.iter().chain([name]));
                continue;
            };
            for domain in old.domains.difference(&new.domains) {
                self.plan.command(
                    &format!("bucket {name}"),
                    &["bucket", "alias", "remove", name, domain],
                    None,
                );
            }
        }
        for (name, bucket) in declared {
            let domains = bucket
                .domains
                .iter()
                .map(|one| ("domains", one, validate_name_or_alias(one)));
            for (key, one, validity) in [("", name, validate_bucket_name(name))]
                .into_iter()
                .chain(domains)
            {
                let mistake = |why: &str| {
                    self.directory
                        .mistake(&["bucket", name, key], format!("{one}: {why}"))
                };
                validity.map_err(|error| mistake(&error.to_string()))?;
                if !taken.insert(one) {
                    return Err(mistake(
                        "another bucket, a user or the system has this name",
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_bucket(&self, name: &str, bucket: &Bucket) -> Result<()> {
        let mistake = |key, why: String| Err(self.directory.mistake(&["bucket", name, key], why));
        if bucket.public && bucket.policy.is_some() {
            return mistake("public", "use either `public` or `policy`".into());
        }
        if bucket.domains.len() > ALIASES_MAX {
            return mistake("domains", format!("the limit is {ALIASES_MAX} domains"));
        }
        if let Some(Website { index, error }) = bucket.website.clone() {
            let pages = WebsiteConfiguration::Pages {
                index,
                error,
                rules: Vec::new(),
            };
            if let Err(error) = WebsiteConfiguration::parse(pages.to_xml().as_bytes()) {
                return mistake("website", error.message);
            }
        }
        match bucket
            .groups
            .keys()
            .find(|group| !self.result.group.contains_key(*group))
        {
            Some(group) => Err(self.directory.mistake(
                &["bucket", name, "groups", group],
                format!("there is no [group.{group}]"),
            )),
            None => Ok(()),
        }
    }

    pub(super) fn bucket(&mut self, name: &str, mut new: Bucket) -> Result<()> {
        self.check_bucket(name, &new)?;
        new.shorten(name);
        let (subject, current) = (&format!("bucket {name}"), self.result.bucket.remove(name));
        let old = current.clone().unwrap_or_default();
        if current.is_none() {
            self.plan
                .command(subject, &["bucket", "create", name], None);
        }
        let mut protection = self.protection(name, &old, &mut new)?;
        let password_change = protection.as_ref().and_then(|one| one.detail);
        // No step may open more than the old or the new state does, because `apply` can stop there.
        let comes_first = !old.is_protected() || new.is_protected() && new.document(name).is_some();
        self.protect(name, protection.take_if(|_| comes_first));
        if (old.max_size, old.max_objects) != (new.max_size, new.max_objects) {
            let limits = [
                ("--max-size", new.max_size.map(|size| size.0)),
                ("--max-objects", new.max_objects),
            ];
            let limits = limits.map(|(option, limit)| limit.map(|one| format!("{option}={one}")));
            let mut words = vec!["bucket", "quota", name, "--none"];
            words.extend(limits.iter().filter_map(Option::as_deref));
            self.plan.command(subject, &words, None);
        }
        if old.website != new.website {
            let mut words = vec!["bucket", "website", name];
            match &new.website {
                None => words.push("--none"),
                Some(site) => {
                    words.extend(["--index", &site.index]);
                    words.extend(site.error.iter().flat_map(|page| ["--error", page]));
                }
            }
            self.plan.command(subject, &words, None);
        }
        for domain in new.domains.difference(&old.domains) {
            self.plan
                .command(subject, &["bucket", "alias", "add", name, domain], None);
        }
        if old.document(name) != new.document(name) {
            let policy = self.checked(
                &["bucket", name, "policy"],
                new.document(name),
                PolicyOwner::Bucket(name),
            )?;
            self.plan
                .command(subject, &["bucket", "set-policy", name], policy);
        }
        self.protect(name, protection);
        self.shares(name, &old, &mut new);
        let mut details = differences(Some(&old), &new);
        // The cluster does not know the name of a secret.
        details.retain(|line| !line.starts_with("password."));
        details.extend(password_change.map(Into::into));
        self.plan.record(Action::on(current), subject, details);
        self.result.bucket.insert(name.into(), new);
        Ok(())
    }

    fn shares(&mut self, name: &str, old: &Bucket, new: &mut Bucket) {
        let subject = &format!("bucket {name}");
        new.users.retain(|user, _| self.has_user(subject, user));
        let users_may_share = new
            .users
            .values()
            .chain(new.groups.values())
            .any(|all| all.contains(&Access::Owner));
        for (kind, old, new) in [
            ("group", &old.groups, &mut new.groups),
            ("user", &old.users, &mut new.users),
        ] {
            for (grantee, rights) in old {
                if users_may_share && !new.contains_key(grantee) {
                    self.plan.kept.push(format!("{subject}: a user may have shared it with {kind} {grantee}; `{kind}s.{grantee} = []` ends that"));
                    new.insert(grantee.clone(), rights.clone());
                }
            }
            new.retain(|_, rights| !rights.is_empty());
            let option = format!("--{kind}");
            for grantee in old.keys().filter(|one| !new.contains_key(*one)) {
                self.plan.command(
                    subject,
                    &["bucket", "unshare", name, &option, grantee],
                    None,
                );
            }
            for (grantee, rights) in new
                .iter()
                .filter(|(one, rights)| old.get(*one) != Some(rights))
            {
                let mut words = vec!["bucket", "share", name, &option, grantee];
                words.extend(rights.iter().map(|one| one.flag()));
                self.plan.command(subject, &words, None);
            }
        }
    }
}
