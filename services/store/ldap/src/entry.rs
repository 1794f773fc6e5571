//! The attributes of each kind of entry.

use crate::name::Name;
use ldap3_proto::proto::OID_WHOAMI;
use ldap3_proto::{LdapPartialAttribute, LdapSearchResultEntry};
use protocol::identity::Member;
use protocol::metadata::Group;
use uuid::Uuid;

const OID_PAGED_RESULTS: &str = "1.2.840.113556.1.4.319";

/// What all entries of a kind have in common. Searches use it to skip entries without reading them.
pub(crate) struct Schema<const N: usize> {
    pub(crate) classes: &'static [&'static str],
    /// Apart from `objectClass`.
    pub(crate) attributes: [&'static str; N],
}

pub(crate) const USER: Schema<7> = Schema {
    classes: &["top", "person", "organizationalPerson", "inetOrgPerson"],
    attributes: [
        "uid",
        "cn",
        "sn",
        "displayName",
        "mail",
        "memberOf",
        "entryUUID",
    ],
};
pub(crate) const GROUP: Schema<4> = Schema {
    classes: &["top", "groupOfNames", "groupOfUniqueNames"],
    attributes: ["cn", "member", "uniqueMember", "entryUUID"],
};
/// The attributes of a group that list its members.
pub(crate) const MEMBER_LISTS: [&str; 2] = ["member", "uniqueMember"];
const ROOT: Schema<5> = Schema {
    classes: &["top"],
    attributes: [
        "namingContexts",
        "supportedLDAPVersion",
        "supportedControl",
        "supportedExtension",
        "vendorName",
    ],
};
const DOMAIN: Schema<1> = Schema {
    classes: &["top", "domain"],
    attributes: ["dc"],
};
const UNIT: Schema<1> = Schema {
    classes: &["top", "organizationalUnit"],
    attributes: ["ou"],
};

pub(crate) struct Entry {
    pub(crate) name: Name,
    attributes: Vec<(&'static str, Vec<String>)>,
}

impl<const N: usize> Schema<N> {
    fn entry(&self, name: Name, values: [Vec<String>; N]) -> Entry {
        let classes = self.classes.iter().copied().map(String::from);
        let mut attributes = vec![("objectClass", classes.collect())];
        attributes.extend(self.attributes.into_iter().zip(values));
        Entry { name, attributes }
    }
}

/// The directory with these members and groups, which must be ordered by name.
pub(crate) fn entries(members: &[Member], groups: &[Group]) -> impl Iterator<Item = Entry> {
    let base = Name::Base.to_string();
    let root = [
        base.as_str(),
        "3",
        OID_PAGED_RESULTS,
        OID_WHOAMI,
        "Trousseau",
    ];
    let top = [
        ROOT.entry(Name::Root, root.map(single)),
        DOMAIN.entry(Name::Base, [single("trousseau")]),
        UNIT.entry(Name::Users, [single("users")]),
    ];
    top.into_iter()
        .chain(members.iter().map(Entry::of_user))
        .chain([UNIT.entry(Name::Groups, [single("groups")])])
        .chain(groups.iter().map(move |one| Entry::of_group(one, members)))
}

impl Entry {
    fn of_user(member: &Member) -> Self {
        let groups = member.groups.iter().cloned().map(Name::Group);
        let values = [
            single(&member.login_name),
            single(&member.display_name),
            single(&member.display_name),
            single(&member.display_name),
            Vec::from_iter(member.email.clone()),
            groups.map(|name| name.to_string()).collect(),
            uuid(&member.id),
        ];
        USER.entry(Name::User(member.login_name.clone()), values)
    }

    fn of_group(group: &Group, members: &[Member]) -> Self {
        let members = members
            .iter()
            .filter(|one| one.groups.contains(&group.name));
        let names = members.map(|one| Name::User(one.login_name.clone()).to_string());
        let names = Vec::from_iter(names);
        // Applications store this ID, so its derivation must never change.
        let id = blake3::hash(format!("group {} {}", group.name, group.created_ms).as_bytes());
        let values = [
            single(&group.name),
            names.clone(),
            names,
            uuid(&id.to_hex()),
        ];
        GROUP.entry(Name::Group(group.name.clone()), values)
    }

    pub(crate) fn values(&self, attribute: &str) -> &[String] {
        let mut all = self.attributes.iter();
        let found = all.find(|(name, _)| name.eq_ignore_ascii_case(attribute));
        found
            .map(|(_, values)| values.as_slice())
            .unwrap_or_default()
    }

    /// The entry with the attributes that a search has requested.
    pub(crate) fn select(self, requested: &[String], types_only: bool) -> LdapSearchResultEntry {
        let mut attributes = Vec::new();
        for (name, values) in self.attributes {
            if !values.is_empty() && is_requested(requested, name) {
                let values = values.into_iter().filter(|_| !types_only);
                attributes.push(LdapPartialAttribute {
                    atype: name.into(),
                    vals: values.map(String::into_bytes).collect(),
                });
            }
        }
        let dn = self.name.to_string();
        LdapSearchResultEntry { dn, attributes }
    }
}

/// Clients disagree about which attributes are operational, so both wildcards select all.
pub(crate) fn is_requested(requested: &[String], attribute: &str) -> bool {
    let selects = |one: &String| is_one_of(one, &["*", "+", attribute]);
    requested.is_empty() || requested.iter().any(selects)
}

pub(crate) fn is_one_of(name: &str, names: &[&str]) -> bool {
    names.iter().any(|one| one.eq_ignore_ascii_case(name))
}

fn single(value: &str) -> Vec<String> {
    vec![value.into()]
}

/// The first 32 hexadecimal digits, as a UUID.
fn uuid(digits: &str) -> Vec<String> {
    let uuid = digits.get(..32).and_then(|one| Uuid::try_parse(one).ok());
    Vec::from_iter(uuid.map(|uuid| uuid.to_string()))
}
