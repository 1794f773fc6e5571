//! Checks calls against the bounds of the protocol before they enter the log.

use super::objects::{is_long, is_small};
use super::rows::{self, UPLOAD_ID_BYTES_MAX};
use object_encryption::sealed_bytes;
use protocol::block::{BLOCK_BYTES_MAX, BlockRef};
use protocol::bucket_settings::{
    LIFECYCLE_RULES_MAX, Lifecycle, POLICY_BYTES_MAX, SETTING_BYTES_MAX, SettingKind,
};
use protocol::cluster::NODES_MAX;
use protocol::import::ImportStep;
use protocol::metadata::{
    ACCESS_LIST, ACCESS_LIST_BYTES_MAX, AccessKey, AttributeChange, BLOCKS_MAX, Change, Checksum,
    Content, DUTY_BYTES_MAX, EVENTS_PAGE_MAX, Encryption, EventKind, HEADERS_BYTES_MAX,
    INLINE_BYTES_MAX, INLINE_RECORD_BYTES_MAX, INVITATION_MS_MAX, INVITATION_MS_MIN, KEY_BYTES_MAX,
    KEY_USES_PAGE_MAX, KMS_CONTEXT_BYTES_MAX, KeySource, LOOKUPS_MAX, MetadataError,
    NOTE_BYTES_MAX, NOTIFICATION_RULES_MAX, NewObject, Notification, Operation, PAGE_MAX,
    PARTS_MAX, Part, Precondition, SNAPSHOT_KEYS_MAX, TAG_NAME_BYTES_MAX, TAG_VALUE_BYTES_MAX,
    TAGS_MAX, TOKEN_BYTES_MAX, USER_BUCKETS_MAX, VAULT_NAME_BYTES_MAX, VAULT_SECRET_BYTES_MAX,
    VAULT_VALUE_BYTES_MAX, VaultEntry, VaultSecret, Versioning, is_snapshot_name, is_webhook_name,
};

/// The maximum length of a KMS key's id, name or ARN.
const KMS_NAME_BYTES_MAX: usize = 256;

/// The maximum length in bytes of a bucket name, key name, access key or secret key.
const NAME_BYTES_MAX: usize = 255;
/// The maximum length of a notification rule's ID, in bytes: 255 characters of UTF-8 (S3).
const RULE_NAME_BYTES_MAX: usize = 255 * 4;
/// The maximum number of event patterns per rule. It exceeds the number of distinct patterns.
const EVENT_PATTERNS_MAX: usize = 32;
/// The longest ETag or checksum, in bytes.
const DIGEST_BYTES_MAX: usize = 128;

/// Checks whether a call is within the bounds. [`MetadataError::Refused`] names the bound that it
/// exceeds.
pub fn check(operation: &Operation) -> Result<(), MetadataError> {
    match operation {
        Operation::CreateBucket { name, .. } => self::name(name, "bucket name"),
        Operation::PutVersioning { versioning, .. } => require(
            *versioning != Versioning::Off,
            "versioning can be suspended, but not turned off",
        ),
        Operation::NextEvents { webhook } => self::webhook(webhook),
        Operation::ForgetEvents { webhook, events } => {
            self::webhook(webhook)?;
            bound(events.len() <= EVENTS_PAGE_MAX, "number of events")
        }
        Operation::TakeDuty { duty, note, .. } => {
            bound(duty.len() <= DUTY_BYTES_MAX, "duty name")?;
            bound(note.len() <= NOTE_BYTES_MAX, "note")
        }
        Operation::GetOrigins { keys, .. } => {
            bound(keys.len() <= PAGE_MAX as usize, "number of keys")?;
            let longest = keys.iter().map(String::len).max();
            bound(longest.unwrap_or(0) <= KEY_BYTES_MAX, "key")
        }
        Operation::NoteKeyUses { access_keys } | Operation::GetKeyUses { access_keys } => {
            bound(access_keys.len() <= KEY_USES_PAGE_MAX, "number of keys")?;
            let longest = access_keys.iter().map(String::len).max();
            bound(longest.unwrap_or(0) <= NAME_BYTES_MAX, "access key")
        }
        Operation::GetFootprint { buckets } => {
            // Each bucket may have a second one for its functions.
            bound(buckets.len() <= 2 * USER_BUCKETS_MAX, "number of buckets")
        }
        Operation::GetBucketStates { buckets, .. } | Operation::GetTriggerStates { buckets } => {
            bound(buckets.len() <= PAGE_MAX as usize, "number of buckets")
        }
        Operation::LookUp { lookups } => bound(lookups.len() <= LOOKUPS_MAX, "number of lookups"),
        Operation::SnapshotKeys { keys, .. } => {
            bound(keys.len() <= SNAPSHOT_KEYS_MAX, "number of keys")?;
            keys.iter().try_for_each(|key| object_key(key))
        }
        Operation::GetDestination {
            pending,
            failed_nodes,
            ..
        } => {
            bound(
                pending.len() <= crate::SCHEDULED_MAX,
                "number of applications",
            )?;
            bound(failed_nodes.len() <= NODES_MAX, "number of nodes")
        }
        Operation::Recover { lost, .. } => bound(lost.len() <= NODES_MAX, "number of nodes"),
        Operation::Invite { for_ms } => bound(
            (INVITATION_MS_MIN..=INVITATION_MS_MAX).contains(for_ms),
            "invitation lifetime",
        ),
        Operation::Change(change) => check_change(change),
        Operation::ChangeUsers(change) => crate::users::bounds::check(change),
        _ => Ok(()),
    }
}

fn vault_entry(entry: &VaultEntry) -> Result<(), MetadataError> {
    let is_name = (1..=VAULT_NAME_BYTES_MAX).contains(&entry.name.len());
    bound(is_name, "entry name")?;
    bound(entry.value.len() <= VAULT_VALUE_BYTES_MAX, "value")?;
    match &entry.secret {
        VaultSecret::Plain(bytes) | VaultSecret::Sealed { bytes, .. } => {
            bound(bytes.len() <= VAULT_SECRET_BYTES_MAX, "secret")
        }
        VaultSecret::Hidden => require(false, "the entry has no secret"),
    }
}

fn check_change(change: &Change) -> Result<(), MetadataError> {
    match change {
        Change::FirstKey { key } | Change::CreateKey { key } => access_key(key),
        Change::AddAlias { name, alias } | Change::RemoveAlias { name, alias } => {
            self::name(name, "bucket name")?;
            self::name(alias, "alias")
        }
        Change::DropSnapshot { .. } | Change::NoteBackup | Change::DeleteVaultEntry { .. } => {
            Ok(())
        }
        Change::PutVaultEntry(entry) => vault_entry(entry),
        Change::TakeSnapshot { name, .. } => bound(is_snapshot_name(name), "snapshot name"),
        Change::RestoreVersion { version, .. }
        | Change::Import {
            step: ImportStep::Put(version),
            ..
        } => {
            object_key(&version.key)?;
            version
                .object
                .as_ref()
                .map_or(Ok(()), |one| restored_object(&version.key, one))
        }
        Change::Import {
            step: ImportStep::Remove { key, .. },
            ..
        } => object_key(key),
        Change::Import { .. } | Change::StartJournal { .. } => Ok(()),
        Change::PutKmsKey(key) | Change::RestoreKmsKey(key) => bound(
            [&key.id, &key.name]
                .iter()
                .all(|text| (1..=KMS_NAME_BYTES_MAX).contains(&text.len())),
            "KMS key",
        ),
        Change::SetKeyPolicy { access_key, policy } => {
            self::name(access_key, "access key")?;
            let bytes = policy.as_ref().map_or(0, String::len);
            bound(bytes <= POLICY_BYTES_MAX, "policy")
        }
        Change::SetBucketSetting {
            name,
            kind,
            document,
            ..
        } => {
            self::name(name, "bucket name")?;
            setting(*kind, document.as_deref())
        }
        Change::PutObject {
            key,
            object: new,
            precondition,
            event,
            ..
        } => {
            object_key(key)?;
            let puts = [EventKind::Put, EventKind::Post, EventKind::Copy];
            bound(puts.contains(event), "event type of a put")?;
            self::precondition(precondition)?;
            object(key, new)
        }
        Change::DeleteObject {
            key, precondition, ..
        } => {
            object_key(key)?;
            self::precondition(precondition)
        }
        Change::ChangeAttributes { key, change, .. } => {
            object_key(key)?;
            match change {
                AttributeChange::Tags(list) => tags(list),
                AttributeChange::Retention { .. } | AttributeChange::LegalHold(_) => Ok(()),
                AttributeChange::AccessList(list) => access_list(list),
            }
        }
        Change::RenameObject {
            source,
            key,
            source_conditions,
            conditions,
            token,
            ..
        } => {
            object_key(source)?;
            object_key(key)?;
            let etags = [source_conditions, conditions]
                .into_iter()
                .flat_map(|conditions| [&conditions.if_match, &conditions.if_none_match]);
            let longest = etags.flatten().map(String::len).max();
            bound(longest.unwrap_or(0) <= KEY_BYTES_MAX, "ETag of a condition")?;
            let token = token.as_ref().map_or(0, String::len);
            bound(token <= TOKEN_BYTES_MAX, "client token")
        }
        Change::CreateUpload { upload, .. } => {
            object_key(&upload.key)?;
            headers(&upload.headers)?;
            tags(&upload.attributes.tags)?;
            encryption(upload.encryption.as_ref())?;
            let algorithm = upload
                .checksum
                .as_ref()
                .map(|(algorithm, _)| algorithm.len());
            bound(
                algorithm.unwrap_or(0) <= DIGEST_BYTES_MAX,
                "checksum algorithm",
            )?;
            upload_name(&upload.upload)
        }
        Change::PutPart {
            key,
            upload,
            number,
            part,
            ..
        } => {
            object_key(key)?;
            upload_name(upload)?;
            bound((1..=PARTS_MAX).contains(number), "part number")?;
            self::part(part)
        }
        Change::CompleteUpload {
            key,
            upload,
            parts,
            etag,
            checksum: sum,
            precondition,
            ..
        } => {
            object_key(key)?;
            upload_name(upload)?;
            bound(
                !parts.is_empty() && parts.len() <= usize::from(PARTS_MAX),
                "number of parts",
            )?;
            require(
                parts.is_sorted_by(|one, next| one < next),
                "the parts must be in ascending order",
            )?;
            bound(etag.len() <= DIGEST_BYTES_MAX, "ETag")?;
            checksum(sum.as_ref())?;
            self::precondition(precondition)
        }
        Change::AbortUpload { key, upload, .. } => {
            object_key(key)?;
            upload_name(upload)
        }
        Change::PutNotification { notification, .. } => self::notification(notification),
        Change::DeleteKey { .. }
        | Change::SetRights { .. }
        | Change::PutObjectLock { .. }
        | Change::SetQuota { .. } => Ok(()),
    }
}

/// Checks a setting. Replies to Authorize contain the policies, so these must be text and have a
/// smaller bound. Metadata itself evaluates the lifecycle, so it must be decodable.
fn setting(kind: SettingKind, document: Option<&[u8]>) -> Result<(), MetadataError> {
    let Some(document) = document else {
        return Ok(());
    };
    bound(document.len() <= SETTING_BYTES_MAX, "setting")?;
    match kind {
        SettingKind::Policy | SettingKind::PublicAccessBlock => {
            bound(document.len() <= POLICY_BYTES_MAX, "policy")?;
            require(
                std::str::from_utf8(document).is_ok(),
                "the policy is not valid UTF-8",
            )
        }
        SettingKind::Lifecycle => {
            let lifecycle = Lifecycle::from_bytes(document);
            let rules = lifecycle.map_or(usize::MAX, |lifecycle| lifecycle.rules.len());
            bound(rules <= LIFECYCLE_RULES_MAX, "lifecycle")
        }
        _ => Ok(()),
    }
}

/// Checks a notification configuration. Its encoding has the same bound as other settings, so that
/// it fits into a message.
fn notification(notification: &Notification) -> Result<(), MetadataError> {
    let rules = &notification.rules;
    bound(
        rules.len() <= NOTIFICATION_RULES_MAX,
        "number of notifications",
    )?;
    for rule in rules {
        webhook(&rule.webhook)?;
        bound(rule.id.len() <= RULE_NAME_BYTES_MAX, "notification name")?;
        let events = 1..=EVENT_PATTERNS_MAX;
        bound(
            events.contains(&rule.events.len()),
            "number of notification events",
        )?;
        let filters = [&rule.prefix, &rule.suffix].into_iter().flatten();
        let longest = filters.map(String::len).max();
        bound(longest.unwrap_or(0) <= KEY_BYTES_MAX, "notification filter")?;
    }
    let encoded = rows::encode(notification).map_or(usize::MAX, |bytes| bytes.len());
    bound(encoded <= SETTING_BYTES_MAX, "notification")
}

fn webhook(name: &str) -> Result<(), MetadataError> {
    bound(is_webhook_name(name), "webhook name")
}

pub(super) fn require(is_valid: bool, message: &str) -> Result<(), MetadataError> {
    match is_valid {
        true => Ok(()),
        false => Err(MetadataError::Refused(message.into())),
    }
}

pub(super) fn bound(is_valid: bool, what: &str) -> Result<(), MetadataError> {
    if is_valid {
        Ok(())
    } else {
        Err(MetadataError::Refused(format!("{what} out of bounds")))
    }
}

/// Checks a name. Row keys use NUL as a terminator, so a name must not contain it.
pub(super) fn name(name: &str, what: &str) -> Result<(), MetadataError> {
    let bounded = !name.is_empty() && name.len() <= NAME_BYTES_MAX;
    bound(bounded && !name.contains('\0'), what)
}

fn access_key(key: &AccessKey) -> Result<(), MetadataError> {
    name(&key.access_key, "access key")?;
    name(&key.name, "key name")?;
    name(&key.secret_key, "secret key")
}

fn object_key(key: &str) -> Result<(), MetadataError> {
    bound((1..=KEY_BYTES_MAX).contains(&key.len()), "object key")
}

fn upload_name(upload: &str) -> Result<(), MetadataError> {
    bound(
        (1..=UPLOAD_ID_BYTES_MAX).contains(&upload.len()),
        "upload id",
    )
}

fn precondition(precondition: &Precondition) -> Result<(), MetadataError> {
    match precondition {
        Precondition::Etag(etag) | Precondition::Owner(etag) => {
            bound(etag.len() <= KEY_BYTES_MAX, "ETag of the precondition")
        }
        _ => Ok(()),
    }
}

fn headers(headers: &[(String, String)]) -> Result<(), MetadataError> {
    let (lists, others): (Vec<_>, Vec<_>) =
        headers.iter().partition(|(name, _)| name == ACCESS_LIST);
    let bytes: usize = others
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    bound(bytes <= HEADERS_BYTES_MAX, "headers")?;
    lists.iter().try_for_each(|(_, list)| access_list(list))
}

fn access_list(list: &str) -> Result<(), MetadataError> {
    bound(list.len() <= ACCESS_LIST_BYTES_MAX, "access control list")
}

fn tags(tags: &[(String, String)]) -> Result<(), MetadataError> {
    let short = tags.iter().all(|(name, value)| {
        name.len() <= TAG_NAME_BYTES_MAX && value.len() <= TAG_VALUE_BYTES_MAX
    });
    bound(tags.len() <= TAGS_MAX && short, "tags")
}

fn checksum(checksum: Option<&Checksum>) -> Result<(), MetadataError> {
    let longest = checksum.map(|sum| sum.algorithm.len().max(sum.value.len()));
    bound(longest.unwrap_or(0) <= DIGEST_BYTES_MAX, "checksum")
}

/// Checks an object from a backup. It may be a multipart object.
fn restored_object(key: &str, restored: &NewObject) -> Result<(), MetadataError> {
    let Content::Parts { upload, parts } = &restored.content else {
        return object(key, restored);
    };
    common_fields(restored)?;
    upload_name(upload)?;
    let bytes = parts
        .iter()
        .fold(0_u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
    bound(parts.len() <= usize::from(PARTS_MAX), "number of parts")?;
    require(bytes == restored.size, "the size does not match the parts")
}

/// The checks that apply to both uploaded and restored objects.
fn common_fields(object: &NewObject) -> Result<(), MetadataError> {
    let has_blocks_or_parts = !matches!(object.content, Content::Inline(_));
    bound(
        !(has_blocks_or_parts && is_small(object.size) && is_long(&object.content)),
        "number of a small object's blocks or parts",
    )?;
    headers(&object.headers)?;
    tags(&object.attributes.tags)?;
    checksum(object.checksum.as_ref())?;
    bound(object.etag.len() <= DIGEST_BYTES_MAX, "ETag")?;
    encryption(object.encryption.as_ref())
}

fn object(key: &str, object: &NewObject) -> Result<(), MetadataError> {
    common_fields(object)?;
    let content_bytes = match &object.content {
        Content::Inline(bytes) => {
            // A restore may put a record below another prefix.
            let is_record = || {
                bytes.len() <= INLINE_RECORD_BYTES_MAX
                    && key.contains(protocol::volumes::LOG_PREFIX)
            };
            bound(
                bytes.len() <= INLINE_BYTES_MAX || is_record(),
                "inline content",
            )?;
            bytes.len() as u64
        }
        Content::Blocks(list) => blocks(list)?,
        Content::Remote(_) => return require(false, "the content has not been imported"),
        Content::Parts { .. } => {
            return require(
                false,
                "only a multipart upload can create an object with parts",
            );
        }
    };
    require(
        content_bytes == stored_bytes(object.size, object.encryption.is_some()),
        "the size does not match the content",
    )
}

/// Checks that the data key is not wrapped. Calls contain the plain key, and it is wrapped before
/// it enters the log.
fn encryption(encryption: Option<&Encryption>) -> Result<(), MetadataError> {
    match encryption.map(|one| &one.source) {
        Some(KeySource::Wrapped { .. } | KeySource::KmsWrapped { .. }) => {
            require(false, "the data key must not be wrapped")
        }
        Some(KeySource::Kms { kms, .. }) => {
            bound(kms.arn.len() <= KMS_NAME_BYTES_MAX, "KMS key")?;
            bound(
                kms.context.len() <= KMS_CONTEXT_BYTES_MAX,
                "encryption context",
            )
        }
        Some(KeySource::Managed(_) | KeySource::Customer { .. }) | None => Ok(()),
    }
}

/// The number of stored bytes for an object of `size` bytes.
fn stored_bytes(size: u64, encrypted: bool) -> u64 {
    match encrypted {
        true => sealed_bytes(size),
        false => size,
    }
}

fn part(part: &Part) -> Result<(), MetadataError> {
    checksum(part.checksum.as_ref())?;
    // The ETag of the completed upload is computed from these MD5s.
    let is_md5 = part.etag.len() == 32 && part.etag.bytes().all(|byte| byte.is_ascii_hexdigit());
    bound(is_md5, "ETag of the part")?;
    require(
        blocks(&part.blocks)? == stored_bytes(part.size, part.salt.is_some()),
        "the size does not match the blocks",
    )
}

/// Checks a list of blocks and returns their total length in bytes.
fn blocks(blocks: &[BlockRef]) -> Result<u64, MetadataError> {
    bound(blocks.len() <= BLOCKS_MAX, "number of blocks")?;
    let lengths = || blocks.iter().map(|block| u64::from(block.length));
    bound(
        lengths().all(|length| (1..=BLOCK_BYTES_MAX).contains(&length)),
        "block length",
    )?;
    Ok(lengths().sum())
}
