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
