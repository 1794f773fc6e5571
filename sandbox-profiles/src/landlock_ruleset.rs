//! The Landlock ruleset for a root directory: a second barrier in case a process escapes its mount
//! namespace.

use crate::error::{Error, Missing, MissingSet};
use crate::spawn::Root;
use crate::sys;
use landlock::{
    ABI, Access, AccessFs, AccessNet, BitFlags, PathBeneath, Ruleset, RulesetAttr,
    RulesetCreatedAttr, Scope,
};
use std::os::fd::OwnedFd;

/// The newest Landlock version that was tested with this code.
const TESTED_ABI: ABI = ABI::V6;
/// Earlier versions deny every link and rename between two directories.
const REFER_ABI_MIN: u32 = 2;
const NETWORK_ABI_MIN: u32 = 4;
const SCOPE_ABI_MIN: u32 = 6;

/// Creates the ruleset for a process with this root, and adds to `missing` what the kernel's
/// Landlock does not support.
///
/// `confined_network` means that the process has the empty network namespace, so TCP is refused
/// too. Returns None for an inherited root, which is not restricted.
pub(crate) fn create(
    root: &Root<'_>,
    confined_network: bool,
    missing: &mut MissingSet,
) -> Result<Option<OwnedFd>, Error> {
    if matches!(root, Root::Inherit) {
        return Ok(None);
    }
    let version = sys::landlock::version();
    let new_tree = match root {
        Root::Standalone { directory, .. } => *directory,
        _ => None,
    };
    if version == 0 || (version < REFER_ABI_MIN && new_tree.is_some()) {
        missing.insert(Missing::Landlock);
        return Ok(None);
    }
    if version < NETWORK_ABI_MIN && confined_network {
        missing.insert(Missing::LandlockNetwork);
    }
    if version < SCOPE_ABI_MIN {
        missing.insert(Missing::LandlockScope);
    }
    let mut ruleset = Ruleset::default()
        .handle_access(AccessFs::from_all(TESTED_ABI))?
        .scope(Scope::from_all(TESTED_ABI))?;
    if confined_network && !matches!(root, Root::Server { .. }) {
        ruleset = ruleset.handle_access(AccessNet::from_all(TESTED_ABI))?;
    }
    let mut ruleset = ruleset.create()?;
    if let Root::Directory(directory) | Root::Directories(directory, _) = root {
        let mut rights = files_and_directories();
        if !confined_network {
            // The bus creates the node's control socket, which has a path.
            rights |= AccessFs::MakeSock;
        }
        ruleset = ruleset.add_rule(PathBeneath::new(directory, rights))?;
    }
    if let Root::Directories(_, extra) = root {
        for directory in *extra {
            ruleset = ruleset.add_rule(PathBeneath::new(directory, files_and_directories()))?;
        }
    }
    if let Some(directory) = new_tree {
        let rights = files_and_directories() | AccessFs::MakeSym;
        ruleset = ruleset.add_rule(PathBeneath::new(directory, rights))?;
    }
    if let Root::Server { tree, .. } = root {
        // Within the root file system, the mount flags restrict access.
        ruleset = ruleset.add_rule(PathBeneath::new(tree, AccessFs::from_all(TESTED_ABI)))?;
    }
    Ok(ruleset.into())
}

/// The rights of a service in its data directory. It cannot execute programs, or create devices,
/// sockets, pipes and symbolic links.
fn files_and_directories() -> BitFlags<AccessFs> {
    AccessFs::ReadFile
        | AccessFs::ReadDir
        | AccessFs::WriteFile
        | AccessFs::Truncate
        | AccessFs::MakeReg
        | AccessFs::MakeDir
        | AccessFs::RemoveFile
        | AccessFs::RemoveDir
        | AccessFs::Refer
}
