//! Searches and comparisons. They read only the users that can change the result.

use crate::directory::{Directory, Key, Outcome};
use crate::entry::{self, GROUP, MEMBER_LISTS, USER, is_requested};
use crate::filter::{Filter, union};
use crate::name::Name;
use crate::wire::{self, result};
use bytes::BytesMut;
use ldap3_proto::control::LdapControl;
use ldap3_proto::proto::{LdapCompareRequest, LdapOp, LdapResult, LdapSearchRequest};
use ldap3_proto::{LdapFilter, LdapMsg, LdapResultCode as Code, LdapSearchScope};
use protocol::identity::Member;
use protocol::metadata::Group;
use std::collections::BTreeMap;
use std::time::Instant;

const FILTER_SIZE_MAX: usize = 512;
/// A response or a page ends with the entry that exceeds this size.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
const SEARCH_SECONDS_MAX: i32 = 30;
/// A filter that names more users is answered from the list of all.
const LOOKUPS_MAX: usize = 16;
/// Other connections and the heartbeat get their turn after this time.
const TIME_SLICE_MS: u128 = 5;

/// The position of a paged search (RFC 2696). It is stored only in the client's cookie.
struct Page {
    size: u64,
    /// The number of entries in earlier pages.
    offset: u64,
    /// `None` for the first page.
    first: Option<Name>,
}

/// Appends the matching entries to `output`. Returns the response control of a paged search.
pub(crate) async fn search(
    directory: &impl Directory,
    granted: &[String],
    query: &LdapSearchRequest,
    request: &LdapMsg,
    output: &mut BytesMut,
) -> Outcome<Option<LdapControl>> {
    let (filter, started) = (Filter::new(&query.filter), Instant::now());
    if filter.size() > FILTER_SIZE_MAX {
        return Err(result(Code::AdminLimitExceeded, "the filter is too large"));
    }
    let page = Page::parse(&request.ctrl)?;
    let (size, offset, first) = match &page {
        Some(Page { size: 0, .. }) => return Ok(Some(page_control(String::new()))),
        Some(page) => (page.size, page.offset, page.first.as_ref()),
        None => (u64::MAX, 0, None),
    };
    let seconds = match query.timelimit {
        seconds @ 1..SEARCH_SECONDS_MAX => seconds,
        _ => SEARCH_SECONDS_MAX,
    };
    let size_limit = u64::try_from(query.sizelimit).ok().filter(|one| *one > 0);
    let base = Name::parse(&query.base).ok_or_else(|| no_such_object(None))?;
    let (members, groups) = read(
        directory,
        granted,
        &base,
        &query.scope,
        &filter,
        &query.attrs,
    )
    .await?;
    let (mut count, mut slice) = (0, Instant::now());
    for entry in entry::entries(&members, &groups) {
        if slice.elapsed().as_millis() >= TIME_SLICE_MS {
            tokio::task::yield_now().await;
            slice = Instant::now();
        }
        if (slice - started).as_secs_f64() >= f64::from(seconds) {
            return Err(result(Code::TimeLimitExceeded, ""));
        }
        let is_covered = Some(&entry.name) >= first && entry.name.is_in(&base, &query.scope);
        if !is_covered || !filter.matches(&entry) {
            continue;
        }
        let total = offset.saturating_add(count);
        if size_limit.is_some_and(|limit| total >= limit) {
            return Err(result(Code::SizeLimitExceeded, ""));
        }
        if count == size || output.len() >= RESPONSE_BYTES_MAX {
            return match page {
                Some(_) => Ok(Some(page_control(format!("{total} {}", entry.name)))),
                None => Err(result(Code::SizeLimitExceeded, "use paged results")),
            };
        }
        let found = LdapOp::SearchResultEntry(entry.select(&query.attrs, query.typesonly));
        wire::encode(LdapMsg::new(request.msgid, found), output);
        count += 1;
    }
    Ok(page.map(|_| page_control(String::new())))
}

pub(crate) async fn compare(
    directory: &impl Directory,
    granted: &[String],
    query: &LdapCompareRequest,
) -> Outcome<LdapResult> {
    let name = Name::parse(&query.dn).ok_or_else(|| no_such_object(None))?;
    let value = String::from_utf8_lossy(&query.val).into_owned();
    let filter = Filter::new(&LdapFilter::Equality(query.atype.clone(), value));
    let (scope, no_attributes) = (LdapSearchScope::Base, ["1.1".into()]);
    let (members, groups) =
        read(directory, granted, &name, &scope, &filter, &no_attributes).await?;
    let mut entries = entry::entries(&members, &groups);
    Ok(
        match entries.any(|one| one.name == name && filter.matches(&one)) {
            true => result(Code::CompareTrue, ""),
            false => result(Code::CompareFalse, ""),
        },
    )
}

/// The members and the groups that a search needs, ordered by name. Fails if `base` does not exist.
async fn read(
    directory: &impl Directory,
    granted: &[String],
    base: &Name,
    scope: &LdapSearchScope,
    filter: &Filter,
    attributes: &[String],
) -> Outcome<(Vec<Member>, Vec<Group>)> {
    let mut keys = match base {
        Name::User(name) => Some(vec![Key::LoginName(name.clone())]),
        _ if Name::Users.has_children_in(base, scope) => {
            filter.candidates(USER.classes, &USER.attributes)
        }
        _ => Some(Vec::new()),
    };
    let mut groups = Vec::new();
    let can_match_group = Name::Groups.has_children_in(base, scope)
        && filter
            .candidates(GROUP.classes, &GROUP.attributes)
            .is_none();
    if can_match_group || matches!(base, Name::Group(_)) {
        groups = directory.list_groups(granted).await?;
        let lists_members = MEMBER_LISTS.iter().any(|one| is_requested(attributes, one));
        keys = union([keys, filter.named_members()]).filter(|_| !lists_members);
    }
    let mut found = Vec::new();
    match keys.filter(|keys| keys.len() <= LOOKUPS_MAX) {
        Some(keys) => {
            for key in &keys {
                found.extend(directory.find_member(key, granted).await?);
            }
        }
        None => found = directory.list_members(granted).await?,
    }
    let mut members = BTreeMap::new();
    members.extend(found.into_iter().map(|one| (one.login_name.clone(), one)));
    let exists = match base {
        Name::User(name) => members.contains_key(name),
        Name::Group(name) => groups.iter().any(|one| one.name == *name),
        Name::Application(_) => false,
        _ => true,
    };
    match exists {
        true => Ok((members.into_values().collect(), groups)),
        false => Err(no_such_object(base.parent())),
    }
}

impl Page {
    fn parse(controls: &[LdapControl]) -> Outcome<Option<Self>> {
        let page = controls.iter().find_map(|control| match control {
            LdapControl::SimplePagedResults { size, cookie } => Some(Self::at(*size, cookie)),
            _ => None,
        });
        let invalid = || result(Code::ProtocolError, "invalid page size or cookie");
        page.map(|page| page.ok_or_else(invalid)).transpose()
    }

    fn at(size: i64, cookie: &[u8]) -> Option<Self> {
        let (offset, first) = match str::from_utf8(cookie).ok()? {
            "" => (0, None),
            cookie => {
                let (offset, first) = cookie.split_once(' ')?;
                (offset.parse().ok()?, Some(Name::parse(first)?))
            }
        };
        let size = size.try_into().ok()?;
        Some(Self {
            size,
            offset,
            first,
        })
    }
}

/// An empty cookie marks the last page.
fn page_control(cookie: String) -> LdapControl {
    let cookie = cookie.into_bytes();
    LdapControl::SimplePagedResults { size: 0, cookie }
}

fn no_such_object(parent: Option<Name>) -> LdapResult {
    LdapResult {
        matcheddn: parent.unwrap_or(Name::Root).to_string(),
        ..result(Code::NoSuchObject, "")
    }
}
