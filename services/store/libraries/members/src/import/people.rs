//! Translates the entries of a directory into users with their groups.

use super::Person;
use super::ldif::Entry;
use crate::foreign_hash::ForeignHash;
use crate::profile::{parse_display_name, parse_email};
use protocol::metadata::{USER_GROUPS_MAX, is_user_name};
use protocol::text::count;
use std::collections::{BTreeMap, BTreeSet};

const PERSON_CLASSES: &[&str] = &["inetOrgPerson", "posixAccount"];
const GROUP_CLASSES: &[&str] = &["groupOfNames", "groupOfUniqueNames", "posixGroup"];
const CONTAINER_CLASSES: &[&str] = &["organization", "organizationalUnit", "dcObject", "domain"];
const DAY_MS: u64 = 86_400_000;

#[derive(Default)]
struct Translation<'a> {
    people: Vec<Person>,
    /// The `gidNumber` of each person.
    primary_groups: Vec<Option<&'a str>>,
    by_name: BTreeMap<String, usize>,
    by_dn: BTreeMap<String, usize>,
    addresses: BTreeSet<String>,
    groups: BTreeSet<String>,
    skipped: Vec<String>,
}

/// Returns the people, and a line for everything that is left out.
pub(super) fn translate(entries: &[Entry], now_ms: u64) -> (Vec<Person>, Vec<String>) {
    let mut all = Translation::default();
    let (people, others): (Vec<_>, Vec<_>) = entries
        .iter()
        .partition(|one| one.has("objectclass", PERSON_CLASSES));
    for entry in people.into_iter().chain(others) {
        let result = match entry {
            _ if entry.has("objectclass", PERSON_CLASSES) => all.add_person(entry, now_ms),
            _ if entry.has("objectclass", GROUP_CLASSES) => all.add_group(entry),
            _ if entry.has("objectclass", CONTAINER_CLASSES) => Ok(()),
            _ => Err("it is neither a person nor a group"),
        };
        let dn = entry.first("dn").unwrap_or_default();
        all.skipped
            .extend(result.err().map(|why| format!("entry {dn:?}: {why}")));
    }
    (all.people, all.skipped)
}

impl<'a> Translation<'a> {
    fn add_person(&mut self, entry: &'a Entry, now_ms: u64) -> Result<(), &'static str> {
        let name = entry.first("uid").or(entry.first("cn"));
        let name = name.unwrap_or_default().to_ascii_lowercase();
        if !is_user_name(&name) {
            return Err("its uid is not a valid user name");
        }
        if self.by_name.contains_key(&name) {
            return Err("an earlier entry has the same uid");
        }
        let mut keep = |field: &str, result: Result<String, String>| {
            result
                .map_err(|why| self.skipped.push(format!("{field} of user {name}: {why}")))
                .ok()
        };
        let display_name = entry
            .first("displayname")
            .or(entry.first("cn"))
            .and_then(|text| match text.contains('\u{fffd}') {
                true => keep("display name", Err("it is not UTF-8".into())),
                false => keep("display name", parse_display_name(text)),
            });
        let mut email = None;
        for text in entry.all("mail").filter(|text| !text.is_empty()) {
            let address = parse_email(text).and_then(|address| match email {
                Some(_) => Err("a user has one address".into()),
                None if self.addresses.insert(address.clone()) => Ok(address),
                None => Err("an earlier entry has it".into()),
            });
            email = email.or(keep(&format!("address {text:?}"), address));
        }
        let password = keep("password", password(entry));
        let dn = normalize_dn(entry.first("dn").unwrap_or_default());
        self.by_dn.insert(dn, self.people.len());
        self.by_name.insert(name.clone(), self.people.len());
        self.primary_groups.push(entry.first("gidnumber"));
        self.people.push(Person {
            name,
            display_name,
            email,
            password,
            is_locked: is_locked(entry, now_ms),
            groups: Vec::new(),
        });
        Ok(())
    }

    fn add_group(&mut self, entry: &Entry) -> Result<(), &'static str> {
        let name = entry.first("cn").unwrap_or_default();
        let name = name.to_ascii_lowercase().replace(' ', "-");
        if !is_user_name(&name) {
            return Err("its cn is not a valid group name");
        }
        let members = self.members(&name, entry);
        if members.is_empty() {
            return Err("the group has no members");
        }
        if entry.first("gidnumber").is_some() && members.iter().eq(self.by_name.get(&name)) {
            return Err("it is the private group of a user");
        }
        if !self.groups.insert(name.clone()) {
            return Err("an earlier group has the same name");
        }
        for at in members {
            match self.people.get_mut(at) {
                Some(person) if person.groups.len() < USER_GROUPS_MAX => {
                    person.groups.push(name.clone())
                }
                Some(Person { name: user, .. }) => self.skipped.push(format!(
                    "group {name} of user {user}: the limit is {USER_GROUPS_MAX} groups"
                )),
                None => {}
            }
        }
        Ok(())
    }

    fn members(&mut self, group: &str, entry: &Entry) -> BTreeSet<usize> {
        let dns = entry.all("member").chain(entry.all("uniquemember"));
        let by_dn = dns
            .filter(|dn| !dn.is_empty())
            .map(|dn| self.by_dn.get(&normalize_dn(dn)));
        let by_name = entry
            .all("memberuid")
            .map(|uid| self.by_name.get(&uid.to_ascii_lowercase()));
        let listed = Vec::from_iter(by_dn.chain(by_name));
        let unknown = listed.iter().filter(|one| one.is_none()).count();
        if unknown > 0 {
            let members = count(unknown, "member");
            self.skipped.push(format!(
                "{members} of group {group}: not among the users in the file"
            ));
        }
        let (gid, all) = (entry.first("gidnumber"), self.primary_groups.iter());
        let primary = all
            .enumerate()
            .filter(|(_, own)| gid.is_some() && **own == gid);
        primary
            .map(|(at, _)| at)
            .chain(listed.into_iter().flatten().copied())
            .collect()
    }
}

/// The first usable hash, without the `!` that locks it.
fn password(entry: &Entry) -> Result<String, String> {
    entry.first("userpassword").ok_or("the file has none")?;
    let mut hashes = entry.all("userpassword").map(|one| one.replace('!', ""));
    let usable = hashes.find(|one| ForeignHash::parse(one).is_some());
    usable.ok_or_else(|| "it is not a supported hash, or too expensive to check".into())
}

fn is_locked(entry: &Entry, now_ms: u64) -> bool {
    let expiry_day = entry.first("shadowexpire").and_then(|day| day.parse().ok());
    entry.first("pwdaccountlockedtime").is_some()
        || entry.has("nsaccountlock", &["true"])
        || expiry_day.is_some_and(|day: u64| day <= now_ms / DAY_MS)
        || entry
            .all("userpassword")
            .any(|one| one.starts_with(['!', '*']) || one.contains("}!") || one.contains("}*"))
}

/// Removes differences in case and spacing, and the optional ID of a `uniqueMember`.
fn normalize_dn(dn: &str) -> String {
    let dn = dn.split_once("#'").map_or(dn, |parts| parts.0);
    let dn = dn.to_lowercase().replace("\\,", "\\2c");
    Vec::from_iter(dn.split([',', '=']).map(str::trim)).join(",")
}
