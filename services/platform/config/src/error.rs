//! Why a `config` command is refused.

use protocol::config::Permission;
use protocol::message;
use protocol::message::Message;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// A refusal of the service, or of its job.
#[derive(Debug, Clone, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the message describes each variant")]
pub enum Error {
    /// The parser's message about a file or an edit.
    #[error("{0}")]
    Invalid(String),
    #[error("the new file is empty")]
    EmptyFile,
    #[error(
        "{0} gives the node access to its host, so it cannot be changed over ssh or in the web console; run the command on the host"
    )]
    OwnerOnly(String),
    #[error("{0} can be changed only on the node's host or over ssh")]
    NotInWebConsole(String),
    #[error("{}", .needs.refusal(.subject))]
    Locked { subject: String, needs: Permission },
    #[error("{key} is used only at the first start; {advice}")]
    FirstStartOnly { key: String, advice: String },
    #[error(
        "an option of `trousseau up` overrides {0}; change that option, or start the node without it"
    )]
    Overridden(String),
    #[error("without cluster.join, this node needs cluster.mesh")]
    NeedsMesh,
    #[error("the file has this change already, so it cannot be rolled back")]
    AlreadySaved,
    #[error("the file is invalid, so this change could not be rolled back; correct it on the host")]
    NoValidFile,
    #[error("the file has no cluster.mesh to roll back to; set the current address first")]
    NoSavedMesh,
    #[error(
        "this node has no ssh, so only `trousseau config` on its host can use its configuration"
    )]
    NeedsOwner,
    #[error(
        "the nodes of `up --nodes` share their configuration; edit it, and restart that command"
    )]
    InLocalCluster,
    #[error("another change is not confirmed yet; run `config confirm` or `config rollback` first")]
    TrialPending,
    #[error("the change is still being applied; try again in a few seconds")]
    StillApplying,
    #[error("the node is stopping or restarting; try again")]
    Stopping,
    #[error("the last change was rolled back already")]
    RolledBack,
    #[error("no change is waiting for a confirmation")]
    NoTrial,
    #[error("{}", system_service::UPGRADE_PENDING)]
    UpgradePending,
    #[error("{0} was edited after this change began")]
    Edited(String),
    #[error("cannot roll back: {0}")]
    CannotRollBack(Box<Self>),
    #[error("{0} is in use")]
    InUse(SocketAddr),
    #[error("{0} is not an address of this host")]
    NotOwnAddress(IpAddr),
    #[error(
        "another change is not confirmed yet; run `config confirm --cluster` or `config rollback --cluster` first"
    )]
    ClusterTrialPending,
    #[error("{0} comes from the cluster; add --cluster, or override the whole list with {0}=…")]
    Inherited(String),
    #[error(
        "the cluster's settings are too large; remove comments, or move `authorities` to node.toml"
    )]
    TooLarge,
    #[error(
        "no member has signed the cluster's settings; start a node that has them, or set them again"
    )]
    Unsigned,
    #[error(
        "the cluster's settings are signed by {0}, which is not trusted yet; run `node trust {0}` on a node that reports this"
    )]
    UntrustedSigner(String),
    #[error("the settings that {0} has signed are invalid, or need a newer release")]
    Unreadable(String),
    #[error(
        "{0} gets the cluster's secrets, and can change its settings, once it is trusted; run `layout assign {0}` or `node trust {0}` on another node"
    )]
    NoSecrets(String),
    #[error(
        "the node did not start with these settings, and uses its previous ones; its output says why"
    )]
    DidNotStart,
    #[error("the node must restart, but its node.toml was edited; run `config apply` there")]
    NotApplied,
    #[error(
        "the cluster's ssh keys need an operator's signature; run `trousseau config` on a host or with a context, and add `--sign-with KEY`"
    )]
    NeedsSignature,
    #[error(
        "the signature does not match the ssh keys, which may have changed meanwhile; try again"
    )]
    InvalidSignature,
    #[error(
        "the signature is dated in the future, or before the last one; check the clocks of this computer and of the node"
    )]
    SignatureTime,
    #[error(
        "the signing key {0} is not an administrator of this node; choose another with --sign-with, or first add it to ssh.admin without --cluster"
    )]
    UnknownOperator(String),
    #[error(
        "no administrator of the node has signed the cluster's ssh keys; see docs/operations/configuration.md#operators-keys"
    )]
    KeysNotAccepted,
    /// A file, the TPM, the job or init has failed.
    #[error("{0}")]
    System(String),
}

impl Error {
    /// The text, with its code if it has one.
    pub(crate) fn message(&self) -> Message {
        match self {
            Self::Locked { subject, needs } => needs.refusal(subject),
            Self::OwnerOnly(key) => message!("config-owner-only" => self, key),
            Self::NotInWebConsole(key) => message!("config-not-in-console" => self, key),
            Self::Overridden(key) => message!("config-overridden" => self, key),
            Self::InLocalCluster => message!("config-shared" => self),
            Self::TrialPending => message!("config-trial-pending" => self),
            Self::StillApplying => message!("config-applying" => self),
            Self::Stopping => message!("node-stopping" => self),
            Self::InUse(address) => {
                let address = address.to_string();
                message!("address-in-use" => self, address)
            }
            Self::NoTrial => message!("config-no-trial" => self),
            _ => protocol::text::os_error(self).into(),
        }
    }

    pub(crate) fn system(cause: impl std::fmt::Display) -> Self {
        Self::System(protocol::text::os_error(&cause))
    }
}
