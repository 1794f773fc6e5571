//! Finds the user of a container in the `/etc/passwd` and `/etc/group` of its image.

use sandbox_profiles::IDS_PER_RANGE;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::Read;

/// Only this much of each file is read.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The ids of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Its user id.
    pub user: u32,
    /// Its group id.
    pub group: u32,
    /// Its supplementary groups.
    pub groups: Vec<u32>,
    /// Its home directory, if the image has an entry for the user.
    pub home: Option<String>,
}

impl Account {
    /// Resolves `USER` or `USER:GROUP` in the root file system of this process. An empty user is
    /// root.
    ///
    /// # Errors
    /// A name is unknown.
    pub fn find(text: &str, more_groups: &[String]) -> Result<Self, String> {
        let read = |path| {
            let mut bytes = Vec::new();
            let _ = File::open(path).map(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
            String::from_utf8_lossy(&bytes).into_owned()
        };
        Self::parse(text, more_groups, &read("/etc/passwd"), &read("/etc/group"))
    }

    fn parse(
        text: &str,
        extra_groups: &[String],
        passwd: &str,
        group: &str,
    ) -> Result<Self, String> {
        let (user, chosen_group) = text.split_once(':').unwrap_or((text, ""));
        let (user, entry) = look_up("user", if user.is_empty() { "0" } else { user }, passwd)?;
        let field = |at| entry.and_then(|entry| entry.split(':').nth(at));
        let group_id = |name: &str| look_up("group", name, group).map(|(id, _)| id);
        let is_member = |line: &&str| {
            let mut members = line.split(':').nth(3).unwrap_or_default().split(',');
            chosen_group.is_empty() && members.any(|member| Some(member) == field(0))
        };
        let mut groups = Vec::from_iter(group.lines().filter(is_member).filter_map(id_of));
        for name in extra_groups {
            groups.push(group_id(name)?);
        }
        let group = match chosen_group {
            "" => field(3).and_then(number).unwrap_or(0),
            name => group_id(name)?,
        };
        groups.push(group);
        groups.sort_unstable();
        groups.dedup();
        Ok(Self {
            user,
            group,
            groups,
            home: field(5).filter(|home| !home.is_empty()).map(str::to_owned),
        })
    }
}

/// Parses an id. Ids outside the mapped range wrap around, like the image's file owners.
fn number(text: &str) -> Option<u32> {
    text.parse::<u32>().ok().map(|id| id % IDS_PER_RANGE)
}

fn id_of(line: &str) -> Option<u32> {
    number(line.split(':').nth(2)?)
}

/// Resolves a name or numeric id, and finds its entry in `file`. Numeric ids and `root` need no
/// entry.
fn look_up<'a>(kind: &str, name: &str, file: &'a str) -> Result<(u32, Option<&'a str>), String> {
    let line = file.lines().find(|line| match number(name) {
        Some(id) => id_of(line) == Some(id),
        None => line.split(':').next() == Some(name),
    });
    let id = number(name).or(line.and_then(id_of));
    let id = id.or((name == "root").then_some(0));
    Ok((id.ok_or(format!("the image has no {kind} {name:?}"))?, line))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PASSWD: &str = "root:x:0:0::/root:/bin/sh\ngit:x:1000:1001::/data/git:/bin/sh\n";
    const GROUP: &str = "root:x:0:\ngit:x:1001:\nssl:x:101:www,git\nvideo:x:44:\n";

    #[test]
    fn users_and_groups_are_found_by_name_or_number() {
        for (text, user, group, groups, home) in [
            ("", 0, 0, vec![0, 44], Some("/root")),
            ("git", 1000, 1001, vec![44, 101, 1001], Some("/data/git")),
            ("1000", 1000, 1001, vec![44, 101, 1001], Some("/data/git")),
            ("git:ssl", 1000, 101, vec![44, 101], Some("/data/git")),
            ("7:8", 7, 8, vec![8, 44], None),
            ("65543", 7, 0, vec![0, 44], None),
        ] {
            let found = Account::parse(text, &["video".into()], PASSWD, GROUP).unwrap();
            let ids = (found.user, found.group, found.groups, found.home.as_deref());
            assert_eq!(ids, (user, group, groups, home), "{text}");
        }
        let error = |text| Account::parse(text, &[], PASSWD, GROUP).unwrap_err();
        assert_eq!(error("www"), "the image has no user \"www\"");
        assert_eq!(error("git:none"), "the image has no group \"none\"");
    }

    proptest! {
        #[test]
        fn all_ids_are_in_the_range(text in "[a0-9:]{0,8}", file in "([a0-9,]{0,6}[:\n]){0,12}") {
            if let Ok(found) = Account::parse(&text, &[], &file, &file) {
                prop_assert!(found.groups.iter().chain([&found.user]).all(|id| *id < IDS_PER_RANGE));
            }
        }
    }
}
