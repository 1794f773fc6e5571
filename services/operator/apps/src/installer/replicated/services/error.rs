//! Why a custom service cannot be installed for the cluster, or on one of its nodes.

use crate::remote::GUEST_PROFILE;

/// See the messages.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "a service of the cluster needs release 0.4 on all nodes, but {0} runs an earlier one. Upgrade that node, or use `trousseau service run` on each node"
    )]
    OldMember(String),
    #[error(
        "{0}: a service of the cluster must have the profile {GUEST_PROFILE:?}, and each listener an IP address and a port. `trousseau service run` has no such limit"
    )]
    NotAGuest(String),
    #[error("an application is named {0}; choose another name in the manifest")]
    NameOfApplication(String),
    #[error("the cluster has a service named {0}; choose another --name")]
    NameOfService(String),
    #[error(
        "{0} is installed for the whole cluster; update it with `trousseau service install`, or remove it with `trousseau service uninstall {0}`"
    )]
    NotLocal(String),
    #[error(
        "the cluster has no service {0:?}; `trousseau service stop` removes one that `service run` has added"
    )]
    NotInstalled(String),
    #[error("{0}\nNothing was changed.")]
    Trial(String),
    #[error(
        "{0} does not run on this node, so its update cannot be tried. Repeat the command on {1}"
    )]
    RunsElsewhere(String, String),

    // Why a node does not follow the cluster's definition.
    #[error(
        "this node accepts no services from other nodes. On its host, repeat `trousseau service install`, or run `trousseau config set console.allow+=host`"
    )]
    NotAllowed,
    #[error(
        "this node has its own service of that name. To replace it, run there: `trousseau service stop {0}`"
    )]
    HasLocal(String),
    #[error("its program is for {0}, which this node cannot run")]
    Architecture(String),
    #[error(
        "no member has signed it. Repeat its last command, or after a restore run `trousseau service restore {0}`"
    )]
    Unsigned(String),
    #[error("{0}")]
    NotStarted(String),
}
