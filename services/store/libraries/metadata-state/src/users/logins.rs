//! The login data of users, and the index of their OpenID identities.

use super::{Checked, active_user_row, keys, user_row};
use crate::changes::{self, Changes};
use crate::rows::users as user_rows;
use crate::{Error, Outcome, Rows};
use protocol::metadata::{
    Hidden, Login, MetadataError, OpenIdSubject, Reply, Sessions, UserInvitation,
};

/// The login data without the invitation, which is in the user's row.
pub(super) fn stored<R: Rows>(rows: &R, user: &str) -> Result<Login, Error> {
    changes::get(rows, &user_rows::login(user), "login").map(Option::unwrap_or_default)
}

pub(super) fn user_of<R: Rows>(
    rows: &R,
    identity: &OpenIdSubject,
) -> Result<Option<String>, Error> {
    changes::get(rows, &user_rows::openid(identity), "OpenID identity")
}

pub(super) fn get<R: Rows>(rows: &R, user: &str) -> Result<Outcome, Error> {
    let invitation = accepted!(user_row(rows, user)).invitation;
    Ok(Ok(Reply::Login(Login {
        invitation,
        ..stored(rows, user)?
    })))
}

pub(super) fn put<R: Rows>(
    changes: &mut Changes<'_, R>,
    user: &str,
    revision: u64,
    (record, openid): (&[u8], Option<&OpenIdSubject>),
    invitation: Option<[u8; 32]>,
) -> Result<Outcome, Error> {
    let mut row = accepted!(active_user_row(changes.rows, user));
    // An invitation works once and replaces everything, so it needs no revision. Otherwise logins
    // with a stolen passkey, which raise the revision, could prevent a recovery.
    if invitation.is_none() && stored(changes.rows, user)?.revision != revision {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    if let Some(hash) = invitation {
        let is_valid = |one: UserInvitation| one.hash == hash && changes.at_ms < one.expires_ms;
        if !row.invitation.take().is_some_and(is_valid) {
            return Ok(Err(MetadataError::PreconditionFailed));
        }
        keys::end_sessions(changes, user, &Sessions::All)?;
        changes.put(user_rows::user(user), &row)?;
    }
    let login = accepted!(replace(changes, user, record, openid));
    Ok(Ok(Reply::Login(Login {
        invitation: row.invitation,
        ..login
    })))
}

/// Writes the next revision of a user's login data.
pub(super) fn replace<R: Rows>(
    changes: &mut Changes<'_, R>,
    user: &str,
    record: &[u8],
    openid: Option<&OpenIdSubject>,
) -> Checked<Login> {
    let revision = stored(changes.rows, user)?.revision + 1;
    remove(changes, user)?;
    if let Some(identity) = openid {
        if user_of(changes.rows, identity)?.is_some_and(|other| other != user) {
            return Ok(Err(MetadataError::UserExists));
        }
        changes.put(user_rows::openid(identity), &user)?;
    }
    let login = Login {
        revision,
        record: Hidden(record.to_vec()),
        openid: openid.cloned(),
        invitation: None,
    };
    changes.put(user_rows::login(user), &login)?;
    Ok(Ok(login))
}

pub(super) fn remove<R: Rows>(changes: &mut Changes<'_, R>, user: &str) -> Result<(), Error> {
    if let Some(identity) = stored(changes.rows, user)?.openid {
        changes.delete(user_rows::openid(&identity));
    }
    changes.delete(user_rows::login(user));
    Ok(())
}
