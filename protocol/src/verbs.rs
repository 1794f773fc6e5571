//! The operator's commands: one table for the command line, the `console` service and debug-ssh.

use serde::{Deserialize, Serialize};

/// The roles of operators. Each role includes the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// May read everything except secrets.
    Inspect,
    /// May change and stop everything, and read access keys.
    Admin,
}

impl Role {
    /// The form in front of an authorized key.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Inspect => "inspect",
            Self::Admin => "admin",
        }
    }

    /// The role with this name.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Inspect, Self::Admin]
            .into_iter()
            .find(|role| role.as_str() == name)
    }
}

/// A command, or one of its forms.
#[derive(Debug)]
pub struct Form {
    /// The first words, which identify it.
    pub words: &'static [&'static str],
    /// The arguments, as shown in the help text. May be empty.
    pub rest: &'static str,
    /// The description in the help text. Empty for a command that the help text omits.
    pub about: &'static str,
    /// The role that it requires.
    pub role: Role,
    /// Whether it can change something, so that the audit log records it.
    pub changes: bool,
}

impl Form {
    /// For a command that needs the role `admin`, and only reads.
    const fn reading(self) -> Self {
        Self {
            changes: false,
            ..self
        }
    }
}

const fn form(
    words: &'static [&'static str],
    rest: &'static str,
    about: &'static str,
    role: Role,
) -> Form {
    Form {
        words,
        rest,
        about,
        role,
        changes: matches!(role, Role::Admin),
    }
}

/// All commands, in the order of the help text. A form with more words precedes the form that is
/// its prefix.
pub static VERBS: &[Form] = {
    use Role::{Admin, Inspect};
    &[
        form(
            &["status"],
            "",
            "risks and remedies, state of the services, features that this host lacks",
            Inspect,
        ),
        // For the notifier: the conditions that alerts report.
        form(&["findings"], "", "", Inspect),
        // For `pages`: a command that an access key has signed.
        form(&["signed"], "", "", Inspect),
        form(
            &["members"],
            "",
            "nodes of the cluster: zone, state, address, capacity, services",
            Inspect,
        ),
        form(
            &["services"],
            "",
            "each process: state, restarts, denied system calls, last exit",
            Inspect,
        ),
        form(
            &["caps", "--can"],
            "A B",
            "whether the manifests ever allow A to reach B",
            Inspect,
        ),
        form(
            &["caps"],
            "",
            "each process: its grants and its actual descriptors",
            Inspect,
        ),
        form(&["fds"], "[SERVICE]", "all open descriptors", Inspect),
        form(
            &["logs", "--audit"],
            "[--lines N] [--follow]",
            "who has changed what by a command on this node",
            Inspect,
        ),
        form(
            &["logs", "--requests"],
            "[--bucket B] [--lines N] [--follow]",
            "the last requests to S3 and web sites",
            Inspect,
        ),
        form(
            &["logs", "--request"],
            "ID",
            "one request, and what the processes have logged meanwhile",
            Inspect,
        ),
        form(
            &["logs"],
            "[[--service] S] [--lines N] [--follow]",
            "last log lines of all processes, or of one",
            Inspect,
        ),
        form(
            &["metrics", "--prometheus"],
            "",
            "all metrics, in the format of Prometheus",
            Inspect,
        ),
        form(
            &["metrics", "--history"],
            "hour|day|month",
            "requests, errors, latency, traffic and disk over time",
            Inspect,
        ),
        form(
            &["metrics"],
            "",
            "metrics: memory, processor time, descriptors, disk",
            Inspect,
        ),
        form(
            &["trace"],
            "SERVICE [--seconds N]",
            "trace a service: calls, descriptors, denied system calls",
            Inspect,
        ),
        form(
            &["layout", "preview"],
            "",
            "show the effects of the staged changes",
            Inspect,
        ),
        form(
            &["layout", "assign"],
            "NODE [--zone ZONE] [--capacity SIZE]",
            "stage a node's zone and capacity for blocks; 0 for a gateway",
            Admin,
        ),
        form(
            &["layout", "remove"],
            "NODE",
            "stage the removal of all blocks from a node",
            Admin,
        ),
        form(
            &["layout", "copies"],
            "N",
            "stage the number of copies of each block: 1, 2, 3 or 5",
            Admin,
        ),
        form(
            &["layout", "revert"],
            "",
            "discard the staged changes",
            Admin,
        ),
        form(
            &["layout", "apply"],
            "[--version N]",
            "apply the staged changes: blocks start to move",
            Admin,
        ),
        form(
            &["layout"],
            "show",
            "storage nodes, blocks that move, staged changes",
            Inspect,
        ),
        form(
            &["shards"],
            "",
            "Raft state of the metadata shards",
            Inspect,
        ),
        form(
            &["invite"],
            "[--for 24h]",
            "create a token with which one node may join the cluster",
            Admin,
        ),
        form(
            &["node", "revoke"],
            "NAME",
            "exclude a node for ever, at once",
            Admin,
        ),
        form(
            &["node", "leave"],
            "NAME [--force]",
            "remove a node after its data has moved; it may rejoin with a new invitation",
            Admin,
        ),
        form(
            &["node", "drain"],
            "NAME",
            "move services and shard leadership away from a node; blocks stay",
            Admin,
        ),
        form(
            &["node", "undrain"],
            "NAME",
            "end the draining of a node",
            Admin,
        ),
        form(&["node"], "", "", Admin),
        form(
            &["cluster", "recover"],
            "NAME... [--confirm]",
            "continue without these nodes, a majority that is lost for good",
            Admin,
        ),
        form(
            &["cluster", "reconnect"],
            "NAME=ADDRESS:PORT...",
            "contact the other nodes after all addresses have changed at once",
            Admin,
        ),
        form(&["cluster"], "recover|reconnect ...", "", Admin),
        form(
            &["key", "create"],
            "NAME [--create-buckets | --root]",
            "create an access key",
            Admin,
        ),
        form(&["key", "list"], "", "list access keys", Admin).reading(),
        form(&["key", "delete"], "KEY", "delete an access key", Admin),
        form(
            &["key", "allow"],
            "KEY --bucket B [--read] [--write] [--owner]",
            "grant a key rights on a bucket",
            Admin,
        ),
        form(
            &["key", "deny"],
            "KEY --bucket B [--read] [--write] [--owner]",
            "revoke rights of a key on a bucket",
            Admin,
        ),
        form(
            &["key", "policy"],
            "KEY [--file POLICY.json | --none]",
            "show, set or remove the policy of a key",
            Admin,
        ),
        form(
            &["key", "role"],
            "KEY admin|inspect|none",
            "let a key operate the cluster in the browser, or read its metrics",
            Admin,
        ),
        form(&["key"], "", "", Admin),
        form(
            &["kms", "create"],
            "NAME",
            "create a KMS key for encryption",
            Admin,
        ),
        form(
            &["kms", "rotate"],
            "KEY",
            "begin the next version of a KMS key",
            Admin,
        ),
        form(&["kms", "list"], "", "list KMS keys", Admin).reading(),
        form(&["kms"], "", "", Admin),
        form(&["bucket", "create"], "NAME", "create a bucket", Admin),
        form(&["bucket", "list"], "", "list buckets", Inspect),
        form(
            &["bucket", "delete"],
            "NAME",
            "delete an empty bucket",
            Admin,
        ),
        form(
            &["bucket", "info"],
            "NAME",
            "a bucket's aliases, usage, quota and web site",
            Inspect,
        ),
        form(
            &["bucket", "alias"],
            "add|remove NAME ALIAS",
            "add or remove an alias of a bucket, for S3 and for web sites",
            Admin,
        ),
        form(
            &["bucket", "quota"],
            "NAME [--max-size SIZE] [--max-objects N] [--none]",
            "set or remove the quota of a bucket",
            Admin,
        ),
        form(
            &["bucket", "website"],
            "NAME [--index KEY] [--error KEY] [--public | --none]",
            "serve a bucket as a web site; --public: readable without a key",
            Admin,
        ),
        form(
            &["bucket", "public"],
            "NAME on|off",
            "let everybody read the objects of a bucket, or end that",
            Admin,
        ),
        form(
            &["bucket", "log"],
            "NAME on|off",
            "whether `logs --requests` has the requests to a bucket",
            Admin,
        ),
        form(
            &["bucket", "key", "list"],
            "BUCKET",
            "list the keys with rights on a bucket",
            Admin,
        )
        .reading(),
        form(
            &["bucket", "key", "add"],
            "BUCKET NAME [--write]",
            "create a key that reads this bucket only",
            Admin,
        ),
        form(
            &["bucket", "key", "remove"],
            "BUCKET NAME",
            "delete such a key",
            Admin,
        ),
        form(&["bucket"], "", "", Admin),
        form(
            &["function", "allow"],
            "BUCKET [--memory MIB] [--seconds N]",
            "let the owners of a bucket deploy functions, within these limits",
            Admin,
        ),
        form(
            &["function", "deny"],
            "BUCKET",
            "end the functions of a bucket; their programs stay",
            Admin,
        ),
        form(&["function"], "allow|deny BUCKET", "", Admin),
        form(
            &["explain"],
            "BUCKET/KEY",
            "who can read an object, and by which rule",
            Admin,
        )
        .reading(),
        form(
            &["snapshot", "create"],
            "BUCKET [--name NAME] [--for 30d]",
            "keep the present contents of a bucket, for ever or for a time",
            Admin,
        ),
        form(
            &["snapshot", "list"],
            "BUCKET",
            "list the snapshots of a bucket",
            Inspect,
        ),
        form(
            &["snapshot", "delete"],
            "BUCKET NAME",
            "delete a snapshot",
            Admin,
        ),
        form(
            &["snapshot", "restore"],
            "BUCKET NAME [--prefix PREFIX]",
            "return a bucket, or the keys with a prefix, to a snapshot",
            Admin,
        ),
        form(&["snapshot"], "", "", Admin),
        form(
            &["publish"],
            "BUCKET",
            "make a bucket a web site with a public https address",
            Admin,
        ),
        form(
            &["reach"],
            "[HOST]",
            "have members in other zones test the public addresses now",
            Inspect,
        ),
        form(
            &["ban", "list"],
            "",
            "the addresses that a machine of its own blocks",
            Inspect,
        ),
        form(
            &["ban", "add"],
            "ADDRESS [--minutes N]",
            "block an address; for 60 minutes by default",
            Admin,
        ),
        form(&["ban", "remove"], "ADDRESS", "end a ban", Admin),
        form(&["ban"], "list|add|remove", "", Admin),
        form(
            &["certificate", "show"],
            "HOST",
            "the certificate of a host",
            Inspect,
        ),
        form(
            &["certificate", "list"],
            "[BEGINNING]",
            "certificates of hosts: their end, the next order, problems",
            Inspect,
        ),
        form(
            &["certificate", "add"],
            "--file CHAIN.pem --file KEY.pem",
            "add or replace a certificate of your own, on all nodes",
            Admin,
        ),
        form(
            &["certificate", "renew"],
            "HOST",
            "order a certificate from the authority now",
            Admin,
        ),
        form(
            &["certificate", "remove"],
            "HOST",
            "remove a certificate",
            Admin,
        ),
        form(
            &["certificate", "authority"],
            "",
            "the root for https with local names, to install on the devices of a home",
            Inspect,
        ),
        form(&["certificate"], "", "", Admin),
        form(&["sweep"], "", "run the garbage collection now", Admin),
        form(&["lifecycle"], "", "run the lifecycle rules now", Admin),
        form(
            &["clock", "accept"],
            "[--downtime]",
            "accept the time after a jump; --downtime: the node was off, and objects have aged",
            Admin,
        ),
        form(
            &["restart", "--rolling"],
            "",
            "restart all nodes, zone by zone, without downtime; `status` shows the progress",
            Admin,
        ),
        form(
            &["upgrade"],
            "",
            "start the installed program, in a cluster on all nodes one after the other",
            Admin,
        ),
        // By ssh, in pieces: `install piece OFFSET` and `install complete HASH`.
        form(
            &["install"],
            "",
            "by ssh, on a machine of its own: receives another system from the standard input",
            Admin,
        ),
        form(
            &["server", "upload"],
            "",
            "by ssh: receives the file for `server install` from the standard input",
            Admin,
        ),
        form(
            &["server", "result"],
            "",
            "how the last command of the next form has ended",
            Admin,
        )
        .reading(),
        form(
            &["server"],
            "install|withdraw|uninstall|backup|restore ...",
            "on a machine of its own: begin this command about an unmodified server",
            Admin,
        ),
        form(
            &["restart", "--node"],
            "",
            "stop all processes of this node in order, and start them again; clients wait",
            Admin,
        ),
        form(&["note"], "TEXT", "add a line to the audit log", Admin),
        form(&["restart"], "SERVICE", "restart a service", Admin),
        form(
            &["reboot"],
            "",
            "stop all processes in order and reboot the machine",
            Admin,
        ),
        form(
            &["poweroff"],
            "",
            "stop all processes in order and power the machine off",
            Admin,
        ),
        form(
            &["first-key"],
            "",
            "show the root key of the first start, with its secret",
            Admin,
        )
        .reading(),
    ]
};

/// The form with which `words` begins.
pub fn find(words: &[&str]) -> Option<&'static Form> {
    VERBS.iter().find(|form| words.starts_with(form.words))
}

/// The help text with all commands that `role` may use.
pub fn help(role: Role) -> String {
    help_of(role, &[])
}

/// The help text with the commands that begin with `words`. Empty if there are none.
pub fn help_of(role: Role, words: &[&str]) -> String {
    let shown: Vec<(String, &str)> = VERBS
        .iter()
        .filter(|form| form.role <= role && !form.about.is_empty())
        .filter(|form| form.words.starts_with(words))
        .map(|form| {
            let words = format!("{} {}", form.words.join(" "), form.rest);
            (words.trim_end().to_owned(), form.about)
        })
        .collect();
    let wide = |words: &str| words.len() > COLUMN;
    shown
        .iter()
        .map(|(words, about)| match wide(words) {
            true => format!("  {words}\n  {:COLUMN$}  {about}\n", ""),
            false => format!("  {words:COLUMN$}  {about}\n"),
        })
        .collect()
}

/// The column at which the descriptions begin.
const COLUMN: usize = 34;

/// Parses a size: `10GiB`, `10G` (the same), `1.5TB` (powers of 1000), `4096`. `Err` explains the
/// error.
pub fn size(text: &str) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a size; write for example 10GiB, 1.5TB or 1048576");
    let is_part = |byte: &u8| byte.is_ascii_digit() || *byte == b'.';
    let length = text.bytes().take_while(is_part).count();
    let (number, unit) = text.split_at_checked(length).ok_or_else(wrong)?;
    let (whole, fraction) = match number.split_once('.') {
        Some((whole, fraction)) if !fraction.is_empty() => (whole, fraction),
        None if !number.is_empty() => (number, ""),
        _ => return Err(wrong()),
    };
    let unit: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        "t" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return Err(wrong()),
    };
    // In thousandths, which are a whole number of bytes for every unit except the byte.
    if fraction.len() > 3 || (unit == 1 && !fraction.is_empty()) {
        return Err(wrong());
    }
    let thousandths: u128 = format!("{whole}{fraction:0<3}")
        .parse()
        .map_err(|_| wrong())?;
    let bytes = thousandths.checked_mul(unit.into()).ok_or_else(wrong)? / 1_000;
    u64::try_from(bytes).map_err(|_| wrong())
}

/// Parses a duration: `30m`, `24h`, `7d`. `None` if it is invalid, or 0.
pub fn duration_ms(text: &str) -> Option<u64> {
    let units = [("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    units.into_iter().find_map(|(unit, ms)| {
        let number = text.strip_suffix(unit)?;
        let plain = number.bytes().all(|byte| byte.is_ascii_digit());
        let number: u64 = plain.then(|| number.parse().ok())??;
        number.checked_mul(ms).filter(|ms| *ms > 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_found_and_longer_forms_precede_their_prefix() {
        for form in VERBS {
            assert!(std::ptr::eq(find(form.words).unwrap(), form), "{form:?}");
        }
        assert_eq!(
            find(&["bucket", "list"]).map(|form| form.role),
            Some(Role::Inspect)
        );
        assert_eq!(
            find(&["bucket", "steal"]).map(|form| form.role),
            Some(Role::Admin)
        );
        assert!(find(&["sh"]).is_none() && find(&[]).is_none());
    }

    #[test]
    fn help_shows_only_the_commands_of_the_role() {
        let (inspect, admin) = (help(Role::Inspect), help(Role::Admin));
        assert!(
            !admin.contains('\t') && admin.contains("poweroff") && admin.contains("key create")
        );
        assert!(
            !inspect.contains("poweroff") && !inspect.contains("key") && inspect.contains("status")
        );
        let keys = help_of(Role::Admin, &["key"]);
        assert!(
            keys.lines()
                .all(|line| line.starts_with("  key ") || line.starts_with("     "))
        );
        assert_eq!(help_of(Role::Inspect, &["key"]), "");
        assert!(admin.lines().all(|line| line.len() < 120));
    }
    #[test]
    fn sizes_parse_with_binary_and_decimal_units() {
        let check =
            |text: &str, expected: Option<u64>| assert_eq!(size(text).ok(), expected, "{text}");
        check("0", Some(0));
        check("4096", Some(4096));
        check("10GiB", Some(10 << 30));
        check("10g", Some(10 << 30));
        check("500MB", Some(500_000_000));
        check("16TiB", Some(16 << 40));
        check("1.5GB", Some(1_500_000_000));
        check("0.25kib", Some(256));
        check(".5M", Some(1 << 19));
        check("1.5G", Some(3 << 29));
        for wrong in [
            "",
            "-1",
            "GiB",
            "1.5",
            "1.G",
            "1.2.3G",
            "1.2345T",
            "1 G",
            "1X",
            "99999999999T",
            "99999999999999999999",
            "١",
        ] {
            check(wrong, None);
        }
    }
}
