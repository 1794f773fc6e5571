//! `explain`: who can read the current version of an object, and by which rule.
//!
//! It mirrors the S3 authorization logic (`object-http/src/access.rs`) without a request, so
//! conditions such as the client's address remain undecided. `qemu-tests/s3/test_explain.py`
//! compares the two.

mod keys;

use crate::access_keys::authorize;
use crate::{buckets, users, vault};
use console::report::{Answer, CommandError, Report, insert_message};
use console::{Caller, Console};
use protocol::bucket_settings::SettingKind;
use protocol::message;
use protocol::message::Message;
use protocol::metadata::identity::{FIRST_USER_PREFIX, acl_name};
use protocol::metadata::{
    ACCESS_LIST, AccessKey, Authorization, Bucket, Grantee, Rights, User, stored_header, user_id,
};
use s3_wire::acl::{AccessList, BucketAcl, Permission};
use s3_wire::policy::{AccessRequest, Context, EXISTING_TAG, Policy, PolicyOwner, Principal};
use s3_wire::settings::PublicAccessBlock;
use s3_wire::tags::Tag;
use serde_json::{Value, json};
use std::collections::HashMap;

/// An object, which need not exist.
struct Object<'a> {
    bucket: &'a str,
    key: &'a str,
    tags: Vec<Tag>,
    list: Option<AccessList>,
    /// The policy of its bucket.
    policy: Option<Policy>,
}

/// A rule that applies to one caller.
#[derive(PartialEq)]
struct Rule {
    allows: bool,
    /// Whether it applies to every request.
    is_certain: bool,
    text: Message,
}

/// Parses `BUCKET/OBJECT`, with or without `s3://`.
pub(crate) fn object_path(path: &str) -> Result<(String, String), &'static str> {
    match path.trim_prefix("s3://").split_once('/') {
        Some((bucket, key)) if !key.is_empty() => Ok((bucket.into(), key.into())),
        _ => Err("expected a bucket, a slash and the key of an object"),
    }
}

/// `explain`. The row `everybody` also covers unlisted users and keys.
///
/// An owner without a role writes the bucket's policy and ACLs, which can match every caller. So
/// these never decide whom they see, and the row `others` stands for those who are hidden.
pub(crate) async fn explain(console: &Console, caller: &Caller, bucket: &str, key: &str) -> Answer {
    let (bucket, kinds) = buckets::find(console, bucket).await?;
    let is_alias = kinds.has(SettingKind::LeadingSlashes)
        && buckets::object(console, bucket.id, key.into())
            .await?
            .is_none();
    let key = key.trim_start_matches(|one| is_alias && one == '/');
    let mut object = read(console, &bucket, key).await?;
    let is_confined = !caller.is_operator();
    let without_documents = Object {
        tags: object.tags.clone(),
        list: None,
        policy: None,
        ..object
    };
    let mut anonymous = authorize(console, None, Some(&bucket.name)).await?;
    let policy = anonymous.documents.bucket_policy.take();
    object.policy = policy.map(|text| parse(&text, PolicyOwner::Bucket(&bucket.name)));
    let anonymous_rules = rules(&anonymous, &object);
    let mut rows = vec![row("everybody", None, &anonymous_rules)];
    let visit = |key: &AccessKey, caller: &Authorization| {
        if is_confined && rules(caller, &without_documents).is_empty() {
            return;
        }
        let key_rules = rules(caller, &object);
        // Omit a key whose rules equal the `everybody` row: it adds nothing, and a bucket owner
        // need not see it.
        if key_rules != anonymous_rules {
            let access_key = (!is_confined).then_some(key.access_key.as_str());
            rows.push(row(&key.name, access_key, &key_rules));
        }
    };
    keys::each(console, &bucket.name, &anonymous, visit).await?;
    let shares = buckets::sharing::shares(console, &bucket.name).await?;
    let mut first_users = HashMap::new();
    if object.list.is_some() {
        let entries = vault::list(console, FIRST_USER_PREFIX).await?;
        first_users.extend(entries.into_iter().map(|entry| (entry.name, entry.value)));
    }
    // One call for each user would be slow, so their rights are derived from the shares.
    let mut caller = anonymous;
    let visit = |user: &User| {
        let first_user = first_users.get(&format!("{FIRST_USER_PREFIX}{}", user.name));
        caller.key = Some(key_of(user, first_user.map(Vec::as_slice)));
        let mut user_rules = share_rules(user, &bucket, &shares);
        if is_confined && user_rules.is_empty() {
            return;
        }
        user_rules.extend(rules(&caller, &object));
        if user_rules == anonymous_rules {
            return;
        }
        if user.suspended {
            user_rules = vec![Rule::certain(
                false,
                message!("rule-suspended", "the user is suspended"),
            )];
        }
        let mut row = row(&format!("user {}", user.name), None, &user_rules);
        console::report::insert(&mut row, "user", user.name.as_str());
        rows.push(row);
    };
    users::listing::each(console, visit).await?;
    if is_confined && (object.policy.is_some() || object.list.is_some()) {
        let rule = Rule {
            allows: true,
            is_certain: false,
            text: message!(
                "rule-hidden",
                "a policy or an ACL may apply to users and keys that only operators see"
            ),
        };
        rows.push(row("others", None, &[rule]));
    }
    Ok(Report::Table(&["who", "can_read", "because"], rows))
}

impl Rule {
    fn certain(allows: bool, text: Message) -> Self {
        Self {
            allows,
            is_certain: true,
            text,
        }
    }
}

/// A user as policies and ACLs see them.
fn key_of(user: &User, first_user: Option<&[u8]>) -> AccessKey {
    AccessKey {
        access_key: user_id(acl_name(&user.qualified_name(), first_user)),
        secret_key: String::new(),
        name: user.name.clone(),
        root: false,
        create_buckets: true,
        created_ms: user.created_ms,
    }
}

/// The shares that let a user read a bucket.
fn share_rules(user: &User, bucket: &Bucket, shares: &[(Grantee, Rights)]) -> Vec<Rule> {
    let readers = shares.iter().filter(|(_, rights)| rights.read);
    let texts = readers.filter_map(|(grantee, _)| match grantee {
        Grantee::User(name) if *name != user.name => None,
        Grantee::User(_) if grantee.id() == bucket.owner => {
            Some(message!("rule-owner", "the user owns the bucket"))
        }
        Grantee::User(_) => Some(message!(
            "rule-user-share",
            "the bucket is shared with the user"
        )),
        Grantee::Group(name) => user.groups.contains(name).then(|| {
            message!(
                "rule-group-share",
                "the bucket is shared with the group {name}",
                name
            )
        }),
    });
    texts.map(|text| Rule::certain(true, text)).collect()
}

/// A stored policy that cannot be parsed denies everything.
fn parse(text: &str, owner: PolicyOwner<'_>) -> Policy {
    Policy::parse(text.as_bytes(), owner).unwrap_or_else(|_| Policy::deny_all())
}

async fn read<'a>(
    console: &Console,
    bucket: &'a Bucket,
    key: &'a str,
) -> Result<Object<'a>, CommandError> {
    let (tags, list) = match buckets::object(console, bucket.id, key.into()).await? {
        Some(object) => {
            let list = stored_header(&object.headers, ACCESS_LIST).and_then(AccessList::from_text);
            let list = list.unwrap_or_else(|| AccessList::private(&bucket.owner));
            let (bucket, kinds) = buckets::find(console, &bucket.name).await?;
            let setting =
                buckets::settings::get(console, &bucket, kinds, SettingKind::AccessLists).await?;
            let has_acls = setting.is_some_and(|text| text != BucketAcl::DELETED.as_bytes());
            (object.attributes.tags, has_acls.then_some(list))
        }
        None => (Vec::new(), None),
    };
    Ok(Object {
        bucket: &bucket.name,
        key,
        tags,
        list,
        policy: None,
    })
}

fn rules(caller: &Authorization, object: &Object<'_>) -> Vec<Rule> {
    let (key, rights, documents) = (&caller.key, caller.rights, &caller.documents);
    let principal = key.as_ref().map(|key| Principal {
        access_key: &key.access_key,
        name: &key.name,
    });
    let access_request = AccessRequest {
        principal,
        action: "s3:GetObject",
        resource: (object.bucket, Some(object.key)),
        context: &StaticContext {
            principal,
            tags: &object.tags,
        },
    };
    let block = documents.public_access_block.as_ref();
    let block = block
        .map(|text| PublicAccessBlock::parse(text.as_bytes()).unwrap_or(PublicAccessBlock::ALL));
    let block = block.unwrap_or_default();
    let allows = |text| Rule::certain(true, text);
    // See `excludes_public` in `object-http`.
    let restrict_public = |mut rule: Rule| {
        if rule.allows && documents.kinds.has(SettingKind::SitePassword) {
            rule.is_certain = false;
            rule.text += message!(
                "rule-site-password",
                ", but only on the web site and with its password or login"
            );
        }
        (!rule.allows || !object.key.starts_with(stored_sites::PREFIX)).then_some(rule)
    };
    let mut rules = match (&documents.key_policy, key) {
        (Some(text), _) => policy_rules(
            &parse(text, PolicyOwner::Key),
            &message!("key-policy", "the key's policy"),
            &access_request,
        ),
        (None, Some(key)) if key.root => {
            vec![allows(message!("rule-root-key", "it is a root key"))]
        }
        (None, Some(_)) if rights.read => vec![allows(message!(
            "rule-key-right",
            "the key has the right to read the bucket"
        ))],
        _ => Vec::new(),
    };
    if let Some(policy) = &object.policy {
        let is_blocked = key.is_none() && block.restrict_public_buckets && policy.is_public();
        let anonymous = AccessRequest {
            principal: None,
            ..access_request
        };
        let source = message!("bucket-policy", "the bucket's policy");
        let is_public = policy_rules(policy, &source, &anonymous)
            .iter()
            .any(|rule| rule.allows);
        let bucket_rules = policy_rules(policy, &source, &access_request).into_iter();
        let bucket_rules = bucket_rules.filter(|rule| !(rule.allows && is_blocked));
        rules.extend(bucket_rules.filter_map(|rule| {
            if is_public {
                restrict_public(rule)
            } else {
                Some(rule)
            }
        }));
    }
    if let Some(list) = &object.list {
        let id = principal.map(|one| one.access_key);
        let rule = allows(message!(
            "rule-acl",
            "the object's access control list allows it"
        ));
        if id == Some(&list.owner) || list.allows(id, Permission::Read, false) {
            rules.push(rule);
        } else if list.allows(id, Permission::Read, !block.ignore_public_acls) {
            rules.extend(restrict_public(rule));
        }
    }
    rules
}

fn policy_rules(
    policy: &Policy,
    source: &Message,
    access_request: &AccessRequest<'_>,
) -> Vec<Rule> {
    let matching_statements = policy.matching_statements(access_request).into_iter();
    let rules = matching_statements.map(|matched| {
        let statement = &matched.statement;
        let mut text = match matched.allows {
            true => message!(
                "rule-allows",
                "statement {statement} of {source} allows it",
                statement,
                source
            ),
            false => message!(
                "rule-denies",
                "statement {statement} of {source} denies it",
                statement,
                source
            ),
        };
        let is_certain = matched.depends_on.is_empty();
        if !is_certain {
            let keys = Message::all_of(&matched.depends_on);
            text += message!("rule-conditions", ", depending on {keys}", keys);
        }
        Rule {
            allows: matched.allows,
            is_certain,
            text,
        }
    });
    rules.collect()
}

fn row(who: &str, access_key: Option<&str>, rules: &[Rule]) -> Value {
    // `None` if no rule has this effect; otherwise whether one applies unconditionally.
    let strongest = |allows| {
        let rules = rules.iter().filter(|rule| rule.allows == allows);
        rules.map(|rule| rule.is_certain).max()
    };
    let can_read = match (strongest(true), strongest(false)) {
        (None, _) | (_, Some(true)) => "no",
        (Some(true), None) => "yes",
        _ => "sometimes",
    };
    let mut texts: Vec<Message> = rules.iter().map(|rule| rule.text.clone()).collect();
    if strongest(true).is_none() {
        texts.push(message!("rule-none", "no rule allows it"));
    }
    let mut row = json!({"who": who, "access_key": access_key, "can_read": can_read});
    insert_message(&mut row, "because", Some(&Message::join(texts, "; ")));
    row
}

/// The condition values that do not depend on a request.
struct StaticContext<'a> {
    principal: Option<Principal<'a>>,
    tags: &'a [Tag],
}

impl Context for StaticContext<'_> {
    fn values(&self, key: &str) -> Vec<String> {
        let name = key.strip_prefix(EXISTING_TAG);
        let tags = self.tags.iter().filter(|(tag, _)| name == Some(tag));
        tags.map(|(_, value)| value.clone())
            .chain(Principal::value(self.principal, key))
            .collect()
    }
}
