//! The commands that need more than the role `admin` in the web console. Root keys have that role,
//! and many programs hold one, so it must not be enough to take over the host. Init checks `config`.

use super::SETTINGS;
use console::Console;
use protocol::config::Permission;

/// Checks that `console.allow` permits the command with this path.
pub(crate) async fn check(console: &Console, path: &[String]) -> Result<(), String> {
    let name = path.join(" ");
    let needed = match Vec::from_iter(path.iter().map(String::as_str)).as_slice() {
        [
            "server",
            "apps" | "result" | "backup" | "withdraw" | "uninstall" | "stop",
        ] => return Ok(()),
        ["server", "run"] | ["recovery-key" | "unlock", ..] => Permission::Host,
        ["server", ..] => Permission::Applications,
        ["install", ..] if verifies_systems(console).await => return Ok(()),
        // The pieces of an application's archive arrive in the same way.
        ["install", "piece"] => Permission::Applications,
        ["install", ..] => Permission::Host,
        _ => return Ok(()),
    };
    SETTINGS.with_borrow(|settings| needed.require(&settings.allow, &format!("`{name}`")))
}

/// Whether this is an appliance that installs only systems with a trusted signature.
async fn verifies_systems(console: &Console) -> bool {
    let machine = console::node::node(console)
        .await
        .ok()
        .and_then(|node| node.machine);
    machine.is_some_and(|machine| !machine.upgrade_keys.is_empty())
}
