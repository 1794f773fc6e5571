//! Checks the data directory, and writes the first state of init and of each system service.

use crate::Failure;
use apps::guest_reader::GuestReader;
use config::{ConfigSource, NameFiles};
use init::{Descriptors, Handover, InstalledProgram, handover, host};
use jobs::TaskFile;
use machine::{EncryptedData, Systems};
use manifests::{BuiltIn, Manifest};
use node_config::{NodeConfig, Platform};
use node_data::{DataDir, Keys};
use std::os::fd::AsFd;

use system_service::{Board, SystemService, UpgradeOutcome};

/// A node that is about to start.
pub struct Node {
    /// The data directory. The caller has its lock.
    pub data: DataDir,
    /// The settings, with the defaults of the platform.
    pub config: NodeConfig,
    /// Where they come from; `None` if no command can change them.
    pub source: Option<ConfigSource>,
    /// Where its guests come from.
    pub guests: GuestReader,
    /// The users that its processes can have.
    pub ids: manifests::HostIds,
    /// The outcome of the last upgrade restart.
    pub renewal: UpgradeOutcome,
    /// On a host: the files for name resolution.
    pub name_files: Option<NameFiles>,
    /// On a host: the program with which the launcher can restart the node.
    pub installed: Option<InstalledProgram>,
    /// On an appliance: its systems, its data partition if that is encrypted, and the setup that
    /// has just installed it.
    pub appliance: Option<(Systems, Option<EncryptedData>, Option<setup::Session>)>,
}

impl Node {
    /// Adds the data directory and the states to `descriptors`. Must run in the node's namespaces.
    pub fn prepare(
        mut self,
        built_in: BuiltIn<'_>,
        descriptors: &mut Descriptors,
    ) -> Result<Handover, Failure> {
        let (platform, systems, encrypted, setup) = match self.appliance {
            Some((systems, encrypted, setup)) => {
                (Platform::Appliance, Some(systems), encrypted, setup)
            }
            None => (Platform::Host, None, None, None),
        };
        let Keys {
            node_key,
            identity: signing_key,
            gossip,
        } = Keys::of(self.data.as_fd())?;
        let warnings = match encrypted.as_ref().is_some_and(EncryptedData::is_locked) {
            true => Vec::new(), // a locked node has no store
            false => self.data.check_ownership(&node_key, &self.config)?,
        };
        let is_trial = self.source.as_ref().is_some_and(ConfigSource::is_on_trial);
        let is_new = self.data.node_name().is_none();
        let identity = self.data.prepare(&self.config, is_trial)?;
        let data = self.data.path();
        if let Some(invitation) = self.config.cluster.join.as_ref().filter(|_| is_new) {
            config::cluster::note_inviter(data, invitation.0.key)?;
        }
        let config = config::State {
            data: data.into(),
            platform,
            node: self.config,
            source: self.source,
            name_files: self.name_files,
            identity,
            node_key,
            disk_bytes: self.data.disk_bytes(),
            disk: host::disk_of(&self.data),
            renewal: self.renewal,
            signer: systems.as_ref().and_then(Systems::signer),
            is_in_setup: setup.is_some(),
            setup,
            warnings,
            applied: Default::default(),
        };
        let settings = disks::Settings {
            data: data.into(),
            node_key,
            store_user: store_user(built_in, self.ids),
        };
        let disks: disks::State = (encrypted, settings, Default::default());
        let updater = updater::State {
            data: data.into(),
            systems,
            has_started: false,
        };
        for (service, state) in [
            (
                SystemService::Config,
                TaskFile::new(&(&config, self.guests)),
            ),
            (SystemService::Disks, TaskFile::new(&disks)),
            (SystemService::Updater, TaskFile::new(&updater)),
            (
                SystemService::Apps,
                TaskFile::new(&apps::service::Settings::new(data)),
            ),
        ] {
            descriptors.insert(service.name(), state?);
        }
        descriptors.insert(handover::DATA, self.data.as_fd().try_clone_to_owned()?);
        Ok(Handover {
            board: Board {
                is_appliance: platform == Platform::Appliance,
                ids: self.ids,
                node: config.notice(),
                systems: updater.notice(),
                ..Board::default()
            },
            data: data.into(),
            cgroup: host::cgroup_name(&config.identity.name, &node_key),
            secrets: [signing_key, gossip],
            installed: self.installed,
            rollback: config.renewal.failed,
            kernel_boot_time: Default::default(),
        })
    }
}

/// The user of the service that gets the extra disks.
fn store_user(built_in: BuiltIn<'_>, ids: manifests::HostIds) -> Option<u32> {
    let mut manifests = built_in
        .iter()
        .flat_map(|(name, text)| Manifest::parse(name, text));
    ids.of(&manifests.find(|one| one.disks)?).ok()?
}

#[cfg(test)]
mod tests {
    #[test]
    fn init_knows_the_name_of_the_encrypted_partition() {
        assert_eq!(init::host::DATA_MAPPING, crate::layout::DATA_NAME);
    }
}
