//! The addresses of the old stores for read-through imports on this node. They are stored in the
//! data directory, so only the owner or an ssh administrator can allow `importer` to connect to one.

use crate::extra_services::Service;
use crate::host::PathError;
use crate::{Error, Result};
use manifests::Destination;
use node_client::context;
use node_client::running_node::{READY_TIMEOUT, reload, wait_ready};
use protocol::import::SERVICE;
use protocol::text::os_error;
use ssh_tunnel::Target;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

/// The file has one `HOST:PORT` per line.
const FILE: &str = "old-stores";

/// Keeps other imports off the node, until the result is dropped.
pub fn lock_import(data: &Path) -> Result<Box<dyn Send>> {
    if context::is_selected() {
        let stream = context::open(&Target::ImportLock)?;
        stream.receive::<()>()?;
        return Ok(Box::new(stream));
    }
    let path = data.join("import.lock");
    let file = std::fs::File::create(&path).map_err(|error| PathError(path, error))?;
    file.try_lock().or(Err(Error::ImportRunning))?;
    Ok(Box::new(file))
}

/// The valid addresses, and a warning about the first damage.
fn read(data: &Path) -> (Vec<String>, Vec<String>) {
    let file = data.join(FILE);
    let warning = |why: String| {
        let file = file.display();
        format!(
            "{file}: {why}; a bucket may not reach its old store until you repeat its `trousseau bucket import --read-through`"
        )
    };
    let bytes = match std::fs::read(&file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => return (Vec::new(), vec![warning(os_error(&error))]),
    };
    let (mut addresses, mut warnings) = (Vec::new(), Vec::new());
    for (index, line) in String::from_utf8_lossy(&bytes).lines().enumerate() {
        if Destination::parse(line).is_some() {
            addresses.push(line.to_owned());
        } else if warnings.is_empty() && !line.is_empty() {
            warnings.push(warning(format!("line {} is not a HOST:PORT", index + 1)));
        }
    }
    (addresses, warnings)
}

/// The `importer` service, with these addresses in its manifest; `None` if there are none. Damage
/// of the file is added to `warnings`.
pub(crate) fn service(data: &Path, warnings: &mut Vec<String>) -> Option<Service> {
    let (addresses, damage) = read(data);
    warnings.extend(damage);
    (!addresses.is_empty()).then(|| Service {
        name: SERVICE.into(),
        file: FILE.into(),
        manifest: importer::manifest_for(&addresses),
        program: None,
    })
}

/// Replaces the addresses, and starts or stops `importer` accordingly.
pub fn allow(data: &Path, addresses: &BTreeSet<String>) -> Result<()> {
    if context::is_selected() {
        return Ok(context::ask(&Target::OldStores(addresses.clone()))?);
    }
    if addresses.is_empty() && read(data) == (Vec::new(), Vec::new()) {
        return Ok(());
    }
    if let Some(invalid) = addresses
        .iter()
        .find(|one| Destination::parse(one).is_none())
    {
        return Err(Error::InvalidAddress(invalid.clone()));
    }
    let (file, text) = (
        data.join(FILE),
        String::from_iter(addresses.iter().map(|one| format!("{one}\n"))),
    );
    servers::replace(&file, |new| std::fs::write(new, text))
        .map_err(|error| PathError(file, error))?;
    let services = reload(data)?;
    match addresses.is_empty() {
        true => Ok(()),
        false => Ok(wait_ready(data, &services, SERVICE, READY_TIMEOUT)?),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn damaged_line_is_reported_and_the_others_apply() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(read(data.path()), (Vec::new(), Vec::new()));
        std::fs::write(
            data.path().join(FILE),
            b"192.0.2.1:80\n\xff\n192.0.2.2:80\n",
        )
        .unwrap();
        let (addresses, warnings) = read(data.path());
        assert_eq!(addresses, ["192.0.2.1:80", "192.0.2.2:80"]);
        assert!(warnings.concat().contains("line 2 is not a HOST:PORT"));
    }
}
