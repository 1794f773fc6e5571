//! The calls about users and groups. All of them concern the registry, and need release 0.3 on
//! every member. A call that names a missing user or group fails with `NoSuchUser` or
//! `NoSuchGroup`.
//!
//! The order of the variants is the wire format: add new ones at the end.

use super::pairing::requests;
use super::{
    Grantee, Group, Hidden, KeyLimit, Login, OpenIdSubject, Operation, PolicyHolder, Rights,
    SessionInfo, Sessions, User, UserBackup, UserKey, reply,
};
use crate::roles::Role;
use serde::{Deserialize, Serialize};

requests!(
    /// A read of users or groups.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    pub enum UserRead {
        /// A user.
        #[reply(User)]
        GetUser {
            /// The user's name.
            user: String,
        },
        /// Users, ordered by name.
        #[reply(reply::Users)]
        ListUsers {
            /// Only users whose name contains this text.
            search: String,
            /// Only the members of this group.
            group: Option<String>,
            /// The `next` of the previous page.
            after: Option<String>,
            /// At most [`PAGE_MAX`](super::PAGE_MAX).
            limit: u32,
        },
        /// All groups, ordered by name.
        #[reply(Vec<Group>)]
        ListGroups,
        /// The keys and the sessions of a user that have not expired, without their secrets.
        #[reply(Vec<UserKey>)]
        ListUserKeys {
            /// The user's name.
            user: String,
        },
        /// The rights that a user has directly or through groups, ordered by bucket.
        #[reply(reply::UserRights)]
        ListUserRights {
            /// The user's name.
            user: String,
            /// The last bucket of the previous page.
            after: Option<String>,
        },
        /// The users and groups with rights on a bucket, including its owner. `NoSuchBucket`.
        #[reply(Vec<(Grantee, Rights)>)]
        ListShares {
            /// The bucket's name.
            bucket: String,
        },
        /// The users' keys that are limited to a bucket, without their secrets: at most 200.
        /// `NoSuchBucket`.
        #[reply(Vec<UserKey>)]
        ListBucketKeys {
            /// The bucket's name.
            bucket: String,
        },
        /// The login data of a user.
        #[reply(Login)]
        GetLogin {
            /// The user's name.
            user: String,
        },
        /// The user with this identity, or `NoSuchUser`.
        #[reply(User)]
        FindOpenIdUser(OpenIdSubject),
        /// A session with its secret. `NoSuchAccessKey` if it has ended or expired, or if the key
        /// is not a session.
        #[reply(UserKey)]
        GetSession {
            /// The session's access key.
            access_key: String,
        },
        /// A user with all secrets, for a backup.
        #[reply(Box<UserBackup>)]
        ExportUser {
            /// The user's name.
            user: String,
        },
        /// The [`acl_name`](super::identity::acl_name) of a user. Since release 0.4; until all
        /// members run it, the user's name.
        #[reply(reply::AclName)]
        GetAclName {
            /// The user's name.
            user: String,
        },
        /// The policies that may contain a text. Since release 0.4; until all members run it, the
        /// same as `ListPolicies`.
        #[reply(reply::Policies)]
        FindPolicies {
            /// The text.
            text: String,
            /// The `next` of the previous page.
            after: Option<PolicyHolder>,
        },
    }
);

requests!(
    /// A change of users or groups. Each raises the revision of the registry, and is in effect on
    /// all nodes when it is acknowledged. Metadata generates the ids and secrets of keys.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    pub enum UserChange {
        /// Creates a user. `UserExists` if a user or an access key has the name.
        #[reply(User)]
        CreateUser {
            /// See [`is_user_name`](super::is_user_name).
            user: String,
            /// As in [`User`].
            quota_bytes: Option<u64>,
            /// As in [`User`].
            role: Option<Role>,
        },
        /// Creates a user without a role, at their first OpenID login. `UserExists` if the name or
        /// the identity is taken.
        #[reply(User)]
        CreateOpenIdUser {
            /// See [`is_user_name`](super::is_user_name).
            user: String,
            /// As in [`User`].
            quota_bytes: Option<u64>,
            /// The user's identity.
            openid: OpenIdSubject,
        },
        /// Replaces the invitation of a user. `Refused` if the user is suspended.
        #[reply(User)]
        InviteUser {
            /// The user's name.
            user: String,
            /// As in [`UserInvitation`](super::UserInvitation).
            hash: [u8; 32],
            /// From [`INVITATION_MS_MIN`](super::INVITATION_MS_MIN) to
            /// [`INVITATION_MS_MAX`](super::INVITATION_MS_MAX).
            lifetime_ms: u64,
        },
        /// Replaces the quota of a user. Harmless to repeat.
        #[reply(User)]
        SetUserQuota {
            /// The user's name.
            user: String,
            /// As in [`User`].
            quota_bytes: Option<u64>,
        },
        /// Replaces the role of a user. Harmless to repeat.
        #[reply(User)]
        SetUserRole {
            /// The user's name.
            user: String,
            /// As in [`User`].
            role: Option<Role>,
        },
        /// Suspends or resumes a user. Suspension also removes the sessions and the invitation.
        /// Harmless to repeat.
        #[reply(User)]
        SuspendUser {
            /// The user's name.
            user: String,
            /// False resumes the user.
            suspended: bool,
        },
        /// Removes a user with their keys, sessions, login data, memberships and rights. `Refused`
        /// while the user owns a bucket.
        #[reply(())]
        DeleteUser {
            /// The user's name.
            user: String,
        },
        /// Replaces the login data of a user. `PreconditionFailed` if `invitation` does not match
        /// an unexpired invitation or, without one, if `revision` is not the current one.
        /// `UserExists` if another user has the identity. `Refused` if the user is suspended.
        #[reply(Login)]
        PutLogin {
            /// The user's name.
            user: String,
            /// The revision that the caller has read.
            revision: u64,
            /// As in [`Login`].
            record: Hidden<Vec<u8>>,
            /// As in [`Login`].
            openid: Option<OpenIdSubject>,
            /// The hash of the invitation that this change consumes. It then ends all sessions of
            /// the user.
            invitation: Option<[u8; 32]>,
        },
        /// Creates a session, and removes the user's expired ones. `Refused` if the user is
        /// suspended.
        #[reply(UserKey)]
        CreateSession {
            /// The user's name.
            user: String,
            /// The revision of the [`Login`] that the caller has checked. `PreconditionFailed` if
            /// it has changed, so that a replaced password yields no session.
            login_revision: u64,
            /// At most [`SESSION_MS_MAX`](super::SESSION_MS_MAX).
            lifetime_ms: u64,
            /// Describes the login.
            info: SessionInfo,
        },
        /// Ends sessions of a user. Harmless to repeat.
        #[reply(())]
        EndSessions {
            /// The user's name.
            user: String,
            /// The sessions.
            sessions: Sessions,
        },
        /// Creates a key of a user. `KeyExists` if the user has a key with this label for the same
        /// bucket. `NoSuchBucket`. `Refused` if the user is suspended.
        #[reply(UserKey)]
        CreateUserKey {
            /// The user's name.
            user: String,
            /// At most [`LABEL_BYTES_MAX`](super::LABEL_BYTES_MAX).
            label: String,
            /// `None`: the key does not expire.
            lifetime_ms: Option<u64>,
            /// As in [`UserKey`].
            limit: Option<KeyLimit>,
        },
        /// Removes a key of a user. `NoSuchAccessKey` if the user does not have it.
        #[reply(())]
        DeleteUserKey {
            /// The user's name.
            user: String,
            /// The access key.
            access_key: String,
        },
        /// Creates a group. `GroupExists`.
        #[reply(())]
        CreateGroup {
            /// See [`is_user_name`](super::is_user_name).
            group: String,
        },
        /// Removes a group and its rights. Its members stay.
        #[reply(())]
        DeleteGroup {
            /// The group's name.
            group: String,
        },
        /// Adds a user to a group, or removes them. Harmless to repeat.
        #[reply(())]
        SetMember {
            /// The group's name.
            group: String,
            /// The user's name.
            user: String,
            /// False removes the user.
            is_member: bool,
        },
        /// Replaces the rights of a user or a group on a bucket. `NoSuchBucket`. `Refused` for the
        /// bucket's owner, who always has all rights. Harmless to repeat.
        #[reply(())]
        ShareBucket {
            /// The bucket's name.
            bucket: String,
            /// The user or the group.
            grantee: Grantee,
            /// An empty set of rights removes the entry.
            rights: Rights,
        },
        /// Replaces the owner of a bucket. A user who owned it loses their rights on it.
        /// `NoSuchBucket`. Harmless to repeat.
        #[reply(())]
        SetBucketOwner {
            /// The bucket's name.
            bucket: String,
            /// The user's name; `None` for no owner.
            user: Option<String>,
        },
        /// Creates a user from a backup, without the memberships of missing groups and the keys of
        /// missing buckets. `UserExists` if the name or the OpenID identity is taken.
        #[reply(User)]
        RestoreUser(Box<UserBackup>),
        /// Creates a group from a backup. `GroupExists`. Since release 0.4; until all members run
        /// it, the same as `CreateGroup`.
        #[reply(())]
        RestoreGroup {
            /// See [`is_user_name`](super::is_user_name).
            group: String,
            /// As in [`Group`].
            created_ms: u64,
        },
    }
);

impl From<UserRead> for Operation {
    fn from(read: UserRead) -> Self {
        Self::ReadUsers(read)
    }
}

impl From<UserChange> for Operation {
    fn from(change: UserChange) -> Self {
        Self::ChangeUsers(change)
    }
}
