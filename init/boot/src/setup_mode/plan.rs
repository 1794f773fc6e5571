//! Validates the owner's plan before anything is erased.

use super::KeyCheck;
use disk_jobs::crypt::RecoveryKey;
use disk_jobs::drives::Drive;
use disk_jobs::tpm::Tpm;
use node_config::{Document, NodeConfig};
use protocol::disks::DISKS_MAX;
use setup::calls::{Disk, Plan};

const CHANGED: &str = "a chosen disk has changed or is gone; choose again";

/// A valid plan.
pub(super) struct Installation {
    pub(super) drive: Drive,
    pub(super) fingerprint: String,
    /// The extra disks.
    pub(super) data_disks: Vec<Disk>,
    pub(super) node_toml: String,
    /// Set if the disks are to be encrypted.
    pub(super) recovery_key: Option<RecoveryKey>,
}

impl Installation {
    /// The error is for the owner.
    pub(super) fn of(
        plan: &Plan,
        check_key: KeyCheck,
        tpm: &Tpm,
        disks: Vec<(Disk, Drive)>,
    ) -> Result<Self, String> {
        let node_toml = node_toml(plan)?;
        let node = NodeConfig::parse(&node_toml).map_err(|error| error.message)?;
        for key in &node.ssh.admin {
            check_key(key.as_str())
                .map_err(|why| format!("cannot use an ssh public key: {why}"))?;
        }
        if node.disk.tpm == Some(true) {
            tpm.check(node.cluster.join.is_none())
                .map_err(|why| why.to_string())?;
        }
        let recovery_key = (node.disk.encrypt == Some(true)).then(RecoveryKey::generate);
        let data_disks = data_disks(plan, disks.iter().map(|(disk, _)| disk))?;
        let found = disks.into_iter().find(|(disk, _)| disk.id == plan.disk);
        let (disk, drive) = found.ok_or(CHANGED)?;
        if let Some(obstacle) = disk.obstacle {
            return Err(format!("cannot install on {}: {obstacle}", disk.name));
        }
        Ok(Self {
            drive,
            fingerprint: disk.id,
            data_disks,
            node_toml,
            recovery_key,
        })
    }
}

fn data_disks<'a>(plan: &Plan, all: impl Iterator<Item = &'a Disk>) -> Result<Vec<Disk>, String> {
    let chosen = all.filter(|disk| plan.data_disks.contains(&disk.id));
    let chosen: Vec<Disk> = chosen.cloned().collect();
    for disk in &chosen {
        let is_system_disk = (disk.id == plan.disk).then_some("it is the system disk");
        if let Some(obstacle) = is_system_disk.or(disk.data_obstacle.as_deref()) {
            return Err(format!("cannot store data on {}: {obstacle}", disk.name));
        }
    }
    let is_found = |id: &String| chosen.iter().any(|disk| disk.id == *id);
    if !plan.data_disks.iter().all(is_found) {
        return Err(CHANGED.into());
    }
    if chosen.len() > DISKS_MAX {
        return Err(format!("a node can have at most {DISKS_MAX} extra disks"));
    }
    Ok(chosen)
}

fn node_toml(plan: &Plan) -> Result<String, String> {
    let keys = plan.admin_keys.trim_start_matches('\u{feff}').trim();
    if keys.contains("PRIVATE KEY") {
        return Err("this is a private key; use the file whose name ends in .pub".into());
    }
    let required = [
        ("name", plan.name.as_str()),
        ("zone", &plan.zone),
        ("ssh public key", keys),
    ];
    if let Some((what, _)) = required.iter().find(|(_, value)| value.trim().is_empty()) {
        return Err(format!("the {what} is missing"));
    }
    let mut document = Document::default();
    document.assign(&format!("name={}", plan.name))?;
    document.assign(&format!("zone={}", plan.zone))?;
    for key in keys.lines().filter(|line| !line.trim().is_empty()) {
        document.assign(&format!("ssh.admin+={key}"))?;
    }
    // A mail program may have wrapped the token.
    match plan
        .invitation
        .as_ref()
        .map(|text| String::from_iter(text.split_whitespace()))
    {
        Some(token) if token.is_empty() => return Err("the invitation is missing".into()),
        Some(token) => document.assign(&format!("cluster.join={token}"))?,
        None => document.assign("cluster.mesh=[::]:3901")?,
    }
    if plan.encrypt {
        document.assign("disk.encrypt=true")?;
    }
    if plan.tpm {
        document.assign("disk.tpm=true")?;
    }
    for assignment in &plan.settings {
        document.assign(assignment)?;
    }
    let text = document.to_string();
    let node = NodeConfig::parse(&text).map_err(|error| error.message)?;
    if let Some(problem) = node.backup.and_then(|backup| backup.appliance_problem()) {
        return Err(problem);
    }
    if node.https.listen.is_some() || node.https.http.is_some() {
        return Err("setup uses the ports of https; enable it afterwards with `config set`".into());
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPzZ0XqJ4zS5qV0m1F0qYb0v6o0r0eXb8m8yq0b3J0aH";

    fn plan() -> Plan {
        Plan {
            name: "2027".into(),
            zone: "true".into(),
            admin_keys: format!("\u{feff}{KEY} a, \"b\" # [c]\r\n\r\n{KEY}\r\n"),
            settings: vec!["clock.servers=[]".into()],
            ..Plan::default()
        }
    }

    #[test]
    fn text_of_the_owner_stays_text() {
        let node = NodeConfig::parse(&node_toml(&plan()).unwrap()).unwrap();
        assert_eq!(node.name.unwrap().as_str(), "2027");
        assert_eq!(node.zone.unwrap().as_str(), "true");
        let keys = Vec::from_iter(node.ssh.admin.iter().map(|key| key.as_str()));
        assert_eq!(keys, [&format!("{KEY} a, \"b\" # [c]"), KEY]);
        assert!(node.cluster.mesh().is_some());
        assert_eq!(node.clock.servers, Some(Vec::new()));
    }

    #[test]
    fn tpm_is_checked_before_a_disk_is_erased() {
        let refusal = |encrypt| {
            let plan = Plan {
                encrypt,
                tpm: true,
                ..plan()
            };
            let checked = Installation::of(&plan, |_| Ok(()), &Tpm::default(), Vec::new());
            checked.err().unwrap()
        };
        assert!(refusal(true).contains("has no TPM 2.0"));
        assert!(refusal(false).contains("needs `encrypt = true`"));
    }

    #[test]
    fn only_the_chosen_and_usable_disks_store_data() {
        let all = ["system", "stick", "first", "second"].map(|name| Disk {
            id: name.into(),
            name: name.into(),
            data_obstacle: (name == "stick").then(|| "it is too small".into()),
            ..Disk::default()
        });
        let choose = |ids: &[&str]| {
            let plan = Plan {
                disk: "system".into(),
                data_disks: ids.iter().map(|id| (*id).to_owned()).collect(),
                ..Plan::default()
            };
            data_disks(&plan, all.iter())
        };
        let chosen = choose(&["second", "second"]).unwrap();
        let names = Vec::from_iter(chosen.iter().map(|disk| disk.name.as_str()));
        assert_eq!(names, ["second"]);
        assert!(choose(&["system"]).unwrap_err().contains("the system disk"));
        assert!(choose(&["stick"]).unwrap_err().contains("too small"));
        assert_eq!(choose(&["first", "gone"]).unwrap_err(), CHANGED);
    }

    #[test]
    fn invalid_plans_are_refused_with_a_reason() {
        let check = |change: fn(&mut Plan), expected: &str| {
            let mut plan = plan();
            change(&mut plan);
            let error = node_toml(&plan).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        check(|plan| plan.name = "a\n[s3]".into(), "not a valid name");
        check(|plan| plan.admin_keys = " ".into(), "key is missing");
        check(|plan| plan.admin_keys = "BEGIN PRIVATE KEY".into(), ".pub");
        check(|plan| plan.admin_keys = "ssh-ed25519".into(), "public key");
        check(
            |plan| plan.invitation = Some("AQID".into()),
            "invalid token",
        );
        check(|plan| plan.settings = vec!["nam=x".into()], "unknown field");
    }
}
