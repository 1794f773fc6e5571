//! The commands that need more than the role `admin` in the web console. Root keys have that role,
//! and many programs hold one, so it must not be enough to take over the host.
//! The service `config` checks its own commands.

use super::SETTINGS;
use command_syntax::Parsed;
use console::Console;
use protocol::config::Permission;
use protocol::inspect::Machine;
use protocol::message::Message;

/// The options of `server install` and `server restore` in release 0.2, without and with a value.
const RELEASED_FLAGS: &str = "--yes --internet --activate --notify";
const RELEASED_OPTIONS: &str = "--at --name --port --listen --use --bucket --memory --disk --disk-rate --cpu --processes --wait --site --folder --stop --keep --env";

/// Checks that `console.allow` permits the command. `has_input`: it comes with a file.
pub(crate) async fn check(
    console: &Console,
    parsed: &Parsed,
    has_input: bool,
) -> Result<(), Message> {
    if !has_input && is_released_server_command(parsed) && machine(console).await.is_some() {
        return Ok(());
    }
    let path = &parsed.path;
    let name = path.join(" ");
    let needed = match Vec::from_iter(path.iter().map(String::as_str)).as_slice() {
        [
            "server",
            "apps" | "result" | "backup" | "withdraw" | "uninstall" | "stop",
        ]
        | ["server", "app", "show"] => return Ok(()),
        ["server", "run" | "service"] | ["recovery-key" | "unlock", ..] => Permission::Host,
        ["declarations", "secrets" | "passwords"] => Permission::Host,
        ["server", ..] | ["backups", "stage"] => Permission::Applications,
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
    let machine = machine(console).await;
    machine.is_some_and(|machine| !machine.upgrade_keys.is_empty())
}

/// `None` on a host.
async fn machine(console: &Console) -> Option<Machine> {
    console::node::node(console).await.ok()?.machine
}

/// Whether an appliance with release 0.2 accepts this from an administrator, so that it must keep
/// working: a restore, or the installation of a file that was uploaded over ssh. The name of an
/// image, or a later option, needs the permission.
fn is_released_server_command(parsed: &Parsed) -> bool {
    let arguments = parsed.arguments().try_get_many::<String>("argument");
    let arguments = arguments.ok().flatten().into_iter().flatten();
    let mut words = arguments.map(String::as_str);
    let is_value = |word: &str| !word.starts_with('-');
    let is_released = match parsed.path.join(" ").as_str() {
        "server install" => true,
        "server restore" => words.next().is_some_and(is_value),
        _ => false,
    };
    while let Some(word) = words.next().filter(|word| *word != "--") {
        let is_in = |list: &str| list.split(' ').any(|one| one == word);
        let is_known = is_in(RELEASED_FLAGS)
            || (is_in(RELEASED_OPTIONS) && words.next().is_some_and(is_value));
        if !is_known {
            return false;
        }
    }
    is_released
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::APPLICATION;
    use protocol::roles::Role;

    #[test]
    fn only_the_forms_of_release_0_2_need_no_permission() {
        let definitions = APPLICATION.definitions();
        for (line, expected) in [
            ("server restore wiki --at now --yes", true),
            ("server install --name wiki --site wiki --yes", true),
            ("server install --name wiki --env A=b -- httpd -f", true),
            ("server restore wiki --at now --connect 10.0.0.1:22", false),
            ("server install box:1 --yes", false),
            ("server install --yes box:1", false),
            ("server install -- box:1", false),
            ("server install --name -- box:1", false),
            ("server update --yes", false),
            ("server run --yes", false),
            ("status", false),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            let parsed = command_syntax::parse(&definitions, &words, Role::Admin).unwrap();
            assert_eq!(is_released_server_command(&parsed), expected, "{line}");
        }
    }
}
