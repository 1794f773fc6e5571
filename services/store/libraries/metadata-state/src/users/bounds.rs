//! Checks changes of users against the bounds of the protocol.

use crate::bounds::{bound, name, require};
use protocol::metadata::{
    INVITATION_MS_MAX, INVITATION_MS_MIN, KeyLimit, LABEL_BYTES_MAX, LOGIN_BYTES_MAX,
    MetadataError, OPENID_BYTES_MAX, OpenIdSubject, SESSION_MS_MAX, USER_KEYS_MAX, UserBackup,
    UserChange, is_user_name,
};

/// Names that a change only looks up need no check: an invalid one is not found.
pub(crate) fn check(change: &UserChange) -> Result<(), MetadataError> {
    match change {
        UserChange::CreateUser { user, .. } => bound(is_user_name(user), "user name"),
        UserChange::CreateGroup { group } | UserChange::RestoreGroup { group, .. } => {
            bound(is_user_name(group), "group name")
        }
        UserChange::CreateOpenIdUser { user, openid, .. } => {
            bound(is_user_name(user), "user name")?;
            login(&[], Some(openid))
        }
        UserChange::InviteUser { lifetime_ms, .. } => bound(
            (INVITATION_MS_MIN..=INVITATION_MS_MAX).contains(lifetime_ms),
            "invitation lifetime",
        ),
        UserChange::PutLogin { record, openid, .. } => login(&record.0, openid.as_ref()),
        UserChange::CreateSession {
            lifetime_ms, info, ..
        } => {
            bound(*lifetime_ms <= SESSION_MS_MAX, "session lifetime")?;
            let fields = [&info.method, &info.address, &info.browser];
            bound(
                fields.iter().all(|one| is_label(one)),
                "session description",
            )
        }
        UserChange::CreateUserKey { label, limit, .. } => key(label, limit.as_ref()),
        UserChange::RestoreUser(saved) => backup(saved),
        _ => Ok(()),
    }
}

fn is_label(text: &str) -> bool {
    text.len() <= LABEL_BYTES_MAX && !text.contains(char::is_control)
}

fn key(label: &str, limit: Option<&KeyLimit>) -> Result<(), MetadataError> {
    bound(!label.is_empty() && is_label(label), "key name")?;
    let bucket = limit.and_then(|limit| limit.bucket.as_deref());
    bucket.map_or(Ok(()), |bucket| name(bucket, "bucket name"))
}

fn login(record: &[u8], openid: Option<&OpenIdSubject>) -> Result<(), MetadataError> {
    bound(record.len() <= LOGIN_BYTES_MAX, "login record")?;
    let is_valid =
        |text: &str| (1..=OPENID_BYTES_MAX).contains(&text.len()) && !text.contains('\0');
    bound(
        openid.is_none_or(|one| is_valid(&one.issuer) && is_valid(&one.subject)),
        "OpenID identity",
    )
}

fn backup(saved: &UserBackup) -> Result<(), MetadataError> {
    bound(is_user_name(&saved.user.name), "user name")?;
    login(&saved.login.record.0, saved.login.openid.as_ref())?;
    bound(saved.keys.len() <= USER_KEYS_MAX, "number of keys")?;
    saved.keys.iter().try_for_each(|one| {
        let is_own = one.user == saved.user.name && one.session.is_none();
        require(
            is_own,
            "the backup contains a session or another user's key",
        )?;
        name(&one.access_key, "access key")?;
        name(&one.secret_key.0, "secret key")?;
        key(&one.label, one.limit.as_ref())
    })
}
