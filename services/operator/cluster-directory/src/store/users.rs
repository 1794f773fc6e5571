//! Plans the display names and the email addresses of existing users.

use super::Planner;
use crate::Result;
use crate::format::User;
use crate::plan::{Action, differences};
use members::profile::{parse_display_name, parse_email};

impl Planner<'_> {
    pub(super) fn users(&mut self) -> Result<()> {
        // Those who may give up an address come first, in order, because others may take it.
        let (with_address, others): (Vec<_>, Vec<_>) =
            self.directory.cluster.user.iter().partition(|(name, _)| {
                let current = self.result.user.get(*name);
                current.is_some_and(|user| user.email.is_some())
            });
        for (name, user) in with_address {
            self.user(name, user)?;
        }
        self.concurrently(others, |planner, (name, user)| planner.user(name, user))
    }

    fn user(&mut self, name: &str, declared: &User) -> Result<()> {
        let (subject, current) = (
            &format!("user {name}"),
            self.result.user.remove(name).unwrap_or_default(),
        );
        let mistake = |key, why: String| self.directory.mistake(&["user", name, key], why);
        let field =
            |key, new: Option<std::result::Result<String, String>>, old: &Option<String>| {
                let new = new.transpose().map_err(|why| mistake(key, why));
                new.map(|new| new.or(old.clone()).filter(|one| !one.is_empty()))
            };
        let target = User {
            display_name: field(
                "display_name",
                declared.display_name.as_deref().map(parse_display_name),
                &current.display_name,
            )?,
            email: field(
                "email",
                declared.email.as_deref().map(parse_email),
                &current.email,
            )?,
        };
        if target.email.is_some()
            && target.email != current.email
            && let Some((owner, _)) = self
                .result
                .user
                .iter()
                .find(|(_, other)| other.email == target.email)
        {
            return Err(mistake(
                "email",
                format!("user {owner} has this address; see `user set --reassign-email`"),
            ));
        }
        if self.has_user(subject, name) && target != current {
            let display_name = format!(
                "--display-name={}",
                target.display_name.as_deref().unwrap_or_default()
            );
            let email = format!("--email={}", target.email.as_deref().unwrap_or_default());
            self.plan
                .command(subject, &["user", "set", name, &display_name, &email], None);
            self.plan.record(
                Action::Change,
                subject,
                differences(Some(&current), &target),
            );
        }
        self.result.user.insert(name.into(), target);
        Ok(())
    }
}
