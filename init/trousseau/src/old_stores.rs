//! The addresses of the old stores for read-through imports on this node. They are stored in the
//! data directory, so only a local command can allow `importer` to connect to an address.

use crate::extra_services::Service;
use crate::running_node::{READY_TIMEOUT, reload, wait_ready};
use manifests::Destination;
use protocol::import::SERVICE;
use std::collections::BTreeSet;
use std::path::Path;

/// The file has one `HOST:PORT` per line.
const FILE: &str = "old-stores";

fn read(data: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(data.join(FILE)).unwrap_or_default();
    let addresses = text
        .lines()
        .filter(|line| Destination::parse(line).is_some());
    addresses.map(str::to_owned).collect()
}

/// The `importer` service, with these addresses in its manifest; `None` if there are none.
pub(crate) fn service(data: &Path) -> Option<Service> {
    let addresses = read(data);
    (!addresses.is_empty()).then(|| Service {
        name: SERVICE.into(),
        file: FILE.into(),
        manifest: importer::manifest_for(&addresses),
        program: None,
    })
}

/// Replaces the addresses, and starts or stops `importer` accordingly.
pub(crate) fn allow(data: &Path, addresses: &BTreeSet<String>) -> Result<(), String> {
    if addresses.is_empty() && read(data).is_empty() {
        return Ok(());
    }
    if let Some(invalid) = addresses
        .iter()
        .find(|one| Destination::parse(one).is_none())
    {
        return Err(format!("{invalid:?} is not a valid HOST:PORT"));
    }
    let (file, text) = (
        data.join(FILE),
        String::from_iter(addresses.iter().map(|one| format!("{one}\n"))),
    );
    servers::replace(&file, |new| std::fs::write(new, text))
        .map_err(|error| format!("{}: {error}", file.display()))?;
    let services = reload(data)?;
    match addresses.is_empty() {
        true => Ok(()),
        false => wait_ready(data, &services, SERVICE, READY_TIMEOUT),
    }
}
