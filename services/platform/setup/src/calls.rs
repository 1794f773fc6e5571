//! The messages of setup. Clients send them as JSON to `POST /call`. The setup process and its
//! session exchange them in postcard, one call at a time.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The largest request body, in bytes.
pub const REQUEST_BYTES_MAX: usize = 32 * 1024;

/// A client's request, with the client's address.
#[derive(Serialize, Deserialize)]
pub struct Call {
    /// Wrong codes are rate-limited for each address.
    pub peer: IpAddr,
    /// The request.
    pub request: Request,
}

/// The body of `POST /call`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// Shows that the client knows the setup code.
    pub credential: Credential,
    /// What the client asks for.
    pub action: Action,
}

/// Shows that a client knows the setup code.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Credential {
    /// The code itself. A script in a browser cannot see the certificate, so it cannot make a proof.
    Code(String),
    /// See [`Code::client_proof`](crate::Code::client_proof).
    Proof([u8; 32]),
}

/// What a client asks for. Each action is harmless to repeat.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Only returns the state.
    Status,
    /// Validates the plan, and changes nothing.
    Check(Plan),
    /// Erases the plan's disks, and installs.
    Install(Plan),
    /// Undoes an installation whose node is still waiting for admission.
    StartOver,
}

/// The owner's choices.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Plan {
    /// The node's name.
    pub name: String,
    /// The node's zone.
    pub zone: String,
    /// The ssh public keys of the administrators, one per line.
    pub admin_keys: String,
    /// The token of `trousseau invite`; `None` for a new cluster.
    pub invitation: Option<String>,
    /// The [`Disk::id`] of the system disk.
    pub disk: String,
    /// The [`Disk::id`] of each extra disk, which is erased and then stores large blocks.
    pub data_disks: Vec<String>,
    /// Whether the data partition and the extra disks are encrypted.
    pub encrypt: bool,
    /// Whether the TPM unlocks them while the node is alone.
    pub tpm: bool,
    /// Further settings of `node.toml`, as `trousseau config set` takes them.
    pub settings: Vec<String>,
}

/// The response to a [`Call`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The code is wrong, or this address has just sent a wrong one.
    Denied(String),
    /// The code is right, but the action was not performed.
    Error(String),
    /// The state after the action.
    State(State),
}

/// The state of the appliance.
#[derive(Debug, Serialize, Deserialize)]
pub struct State {
    /// The temporary host name, as on the screen.
    pub host: String,
    /// See [`Code::server_proof`](crate::Code::server_proof).
    pub proof: [u8; 32],
    /// The progress of setup.
    pub stage: Stage,
    /// The key that unlocks the disk, from the moment a plan with encryption is accepted.
    pub recovery_key: Option<String>,
}

/// The progress of setup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The appliance waits for a plan.
    Waiting {
        /// Its disks.
        disks: Vec<Disk>,
        /// Why the previous installation failed.
        error: Option<String>,
    },
    /// An installation is in progress.
    Working {
        /// The current step.
        step: String,
    },
    /// The node runs, and waits for admission to the cluster.
    Joining {
        /// The most recent network error.
        problem: Option<String>,
    },
    /// The node is ready.
    Done(Outcome),
}

/// A disk of the appliance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Changes with the device and with its contents, so a plan erases only what the owner saw.
    pub id: String,
    /// The kernel's name, such as `nvme0n1`.
    pub name: String,
    /// Its type, model, serial number and size.
    pub description: String,
    /// Its size.
    pub bytes: u64,
    /// What it contains.
    pub contents: String,
    /// Whether it contains nothing that the owner could lose.
    pub is_empty: bool,
    /// Whether the appliance has booted from it.
    pub is_boot_disk: bool,
    /// Why it cannot be the system disk.
    pub obstacle: Option<String>,
    /// Why it cannot be an extra disk.
    pub data_obstacle: Option<String>,
}

/// The result of a successful setup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The node's name.
    pub name: String,
    /// Its IP addresses.
    pub addresses: Vec<IpAddr>,
    /// The fingerprint of its ssh host key.
    pub host_key: String,
    /// The key that unlocks its disk, if that is encrypted.
    pub recovery_key: Option<String>,
    /// Instructions for the owner. Commands stand between backticks.
    pub next_steps: Vec<String>,
}
