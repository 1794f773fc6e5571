//! The names that a user's bucket cannot have. A bucket is served under its name, both as a domain
//! and as a subdomain of the cluster's domains, so its name can capture a host.

use crate::changes::scan_prefix;
use crate::{Error, Rows, rows};
use protocol::metadata::{MetadataError, RESERVED_NAMES_PREFIX, VaultEntry};
use std::ops::ControlFlow;

/// Subdomains that visitors, mail clients or browsers trust to be the operator's.
const OPERATOR_LABELS: [&str; 11] = [
    "admin",
    "autoconfig",
    "autodiscover",
    "console",
    "localhost",
    "login",
    "mail",
    "mta-sts",
    "openpgpkey",
    "wpad",
    "www",
];

/// The names of the buckets for replicated applications and for functions begin with these. A user
/// who created one first could damage a volume, or block the functions of another user.
const INTERNAL_PREFIXES: [&str; 2] = ["trousseau-app-", "functions-"];

/// Checks the name of a bucket that a user creates.
pub fn check_user_bucket_name<R: Rows>(
    rows: &R,
    name: &str,
) -> Result<Result<(), MetadataError>, Error> {
    let why = if name.contains('.') {
        "The name of a user's bucket must not contain a dot, because it would be served as a \
         domain. Choose a name without dots, and then add your domain to the site."
            .into()
    } else if name.contains("--") {
        "The name of a user's bucket must not contain two adjacent hyphens, because they mark the \
         previews of sites."
            .into()
    } else if let Some(prefix) = INTERNAL_PREFIXES.iter().find(|one| name.starts_with(*one)) {
        format!("Names that begin with {prefix} are reserved. Choose another name.")
    } else if OPERATOR_LABELS.contains(&name) || is_reserved_by_node(rows, name)? {
        format!("The name {name} is reserved for the cluster's own hosts. Choose another name.")
    } else {
        return Ok(Ok(()));
    };
    Ok(Err(MetadataError::NameNotAllowed(why)))
}

fn is_reserved_by_node<R: Rows>(rows: &R, name: &str) -> Result<bool, Error> {
    let mut is_reserved = false;
    let from = rows::vault_entry(RESERVED_NAMES_PREFIX);
    scan_prefix(rows, &from, |_, value| {
        let entry: VaultEntry = rows::decode(value, "vault entry")?;
        let mut names = entry.value.split(|byte| *byte == b'\n');
        is_reserved |= names.any(|one| one == name.as_bytes());
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(is_reserved)
}
