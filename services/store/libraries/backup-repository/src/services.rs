//! Where the cluster keeps its custom services, and how to find them in a backup.

use protocol::metadata::VaultEntry;
use protocol::volumes::Header;

/// Like [`protocol::volumes::RECORD_PREFIX`], for custom services. Release 0.3 ignores it.
pub const SERVICE_RECORD_PREFIX: &str = "applications/services/";

/// The prefix of their programs in [`protocol::volumes::SERVERS_BUCKET`].
pub const SERVICE_FILES_PREFIX: &str = ".services/";

/// The key prefix of one version's program.
pub fn service_files(name: &str, header: &Header) -> String {
    let (serial, deployment) = (header.serial, header.deployment);
    format!("{SERVICE_FILES_PREFIX}{name}/{serial}-{deployment}/")
}

/// The name, the header and the entry of each installed service.
pub(crate) fn installed(vault: &[VaultEntry]) -> impl Iterator<Item = (&str, Header, &VaultEntry)> {
    vault.iter().filter_map(|entry| {
        let name = entry.name.strip_prefix(SERVICE_RECORD_PREFIX)?;
        let header: Header = serde_json::from_slice(&entry.value).ok()?;
        header.is_installed.then_some((name, header, entry))
    })
}

/// Tells the operator how to start the services of a restored backup.
pub(crate) fn restore_note(vault: &[VaultEntry]) -> Option<String> {
    let names = Vec::from_iter(installed(vault).map(|(name, ..)| name)).join(" ");
    (!names.is_empty()).then(|| {
        format!("To run the backup's services: `trousseau service restore {names} --from TARGET`")
    })
}
