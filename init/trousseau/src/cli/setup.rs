//! `trousseau setup`: does what the setup page does, from another computer.

mod discovery;

use super::up::secret;
use crate::control;
use crate::output::{Output, notice};
use ::setup::calls::{Action, Disk, Outcome, Plan, Stage, State};
use ::setup::client::{Client, Error};
use ::setup::{Code, HTTPS_PORT};
use clap::ArgGroup;
use console::report::printable;
use serde_json::json;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The command gives up if the machine does not respond, or is not admitted, for this long.
const PATIENCE: Duration = Duration::from_secs(120);

type Appliance = Client<Box<dyn FnMut() -> io::Result<TcpStream>>>;

#[derive(clap::Args)]
#[command(group = ArgGroup::new("cluster").args(["new_cluster", "join"]).requires("disk"))]
pub(super) struct Options {
    /// The machine's address or URL, as on its screen. By default, it is found by mDNS.
    #[arg(requires = "code")]
    address: Option<String>,
    /// The setup code on the machine's screen, or the one in setup-code.txt. @FILE reads it from a file.
    #[arg(long)]
    code: Option<String>,
    /// Install on this disk.
    #[arg(long, value_name = "NAME", requires_all = ["code", "name", "admin", "cluster"])]
    disk: Option<String>,
    /// Store large blocks on this extra disk. It is erased, and encrypted like the system disk.
    #[arg(long = "data-disk", value_name = "NAME", requires = "disk")]
    data_disks: Vec<String>,
    /// Confirm that the disk with this ID may be erased. The list of disks shows the IDs.
    #[arg(long, value_name = "ID", requires = "disk")]
    erase: Vec<String>,
    /// The node's name.
    #[arg(long, requires = "disk")]
    name: Option<String>,
    /// The node's zone. The default is home.
    #[arg(long, requires = "disk")]
    zone: Option<String>,
    /// The ssh public key of an administrator, such as ~/.ssh/id_ed25519.pub.
    #[arg(long, value_name = "FILE", requires = "disk")]
    admin: Vec<PathBuf>,
    /// Form a new cluster.
    #[arg(long)]
    new_cluster: bool,
    /// Join a cluster with the token of `node invite`. @FILE reads it from a file.
    #[arg(long, value_name = "TOKEN")]
    join: Option<String>,
    /// Encrypt the disk. This is the default with --join. See docs/operations/disk-encryption.md.
    #[arg(long, requires = "disk")]
    encrypt: bool,
    /// Do not encrypt the disk.
    #[arg(long, requires = "disk", conflicts_with = "encrypt")]
    no_encrypt: bool,
    /// Encrypt the disk, and let the machine's TPM unlock it. A thief of the whole machine has the TPM, too.
    #[arg(long, requires = "disk", conflicts_with_all = ["no_encrypt", "join"])]
    tpm: bool,
    /// Set another key of node.toml, as `config set` does.
    #[arg(long = "set", value_name = "KEY=VALUE", requires = "disk")]
    settings: Vec<String>,
    /// Undo an installation that is still waiting for admission to its cluster.
    #[arg(long, requires = "code", conflicts_with = "disk")]
    start_over: bool,
}

impl Options {
    pub(super) fn run(&self) -> Result<Output, String> {
        let Some(code) = &self.code else {
            return list_machines();
        };
        let code: Code = secret(code)?.parse()?;
        let plan = self.disk.as_ref().map(|_| self.plan()).transpose()?;
        let (mut appliance, mut state) = match &self.address {
            Some(address) => open(resolve(address)?, &code)?,
            None => find(&code)?,
        };
        while self.start_over && !matches!(state.stage, Stage::Waiting { .. }) {
            state = call(&mut appliance, Action::StartOver)?;
            std::thread::sleep(POLL_INTERVAL);
        }
        let Stage::Waiting { disks, error } = &state.stage else {
            notice("An installation has already started, and keeps its settings.\n");
            return follow(&mut appliance, state);
        };
        let (Some(mut plan), Some(name)) = (plan, &self.disk) else {
            let mut text = format!("{} is waiting for setup.\n", state.host);
            text.extend(
                error
                    .iter()
                    .map(|why| format!("The last attempt failed: {why}\n")),
            );
            text.extend(disks.iter().map(describe));
            text += "\nChoose the system disk with --disk NAME, and extra ones with --data-disk NAME.\n";
            let fields = json!({"host": state.host, "disks": disks, "last_error": error});
            return Ok((printable(&text), fields));
        };
        let disk = find_disk(disks, name)?;
        plan.disk = disk.id.clone();
        let mut erased = vec![disk];
        for name in &self.data_disks {
            let extra = find_disk(disks, name)?;
            if !plan.data_disks.contains(&extra.id) {
                plan.data_disks.push(extra.id.clone());
                erased.push(extra);
            }
        }
        call(&mut appliance, Action::Check(plan.clone()))?;
        confirm(&erased, &self.erase)?;
        for disk in erased {
            notice(&format!("Erasing {}: {}\n", disk.name, disk.contents));
        }
        let state = call(&mut appliance, Action::Install(plan))?;
        follow(&mut appliance, state)
    }

    /// The plan, without its disks.
    fn plan(&self) -> Result<Plan, String> {
        let admin_keys = control::read_files(&self.admin)?;
        if admin_keys.contains("PRIVATE KEY") {
            return Err("--admin needs a public key: the file whose name ends in .pub".into());
        }
        Ok(Plan {
            name: self.name.clone().unwrap_or_default(),
            zone: self.zone.clone().unwrap_or_else(|| "home".into()),
            admin_keys,
            invitation: self.join.as_deref().map(secret).transpose()?,
            encrypt: self.encrypt || self.tpm || (self.join.is_some() && !self.no_encrypt),
            tpm: self.tpm,
            settings: self.settings.clone(),
            ..Plan::default()
        })
    }
}

fn list_machines() -> Result<Output, String> {
    let machines = discovery::machines()?;
    let lines = machines
        .iter()
        .map(|(host, ip)| format!("{host}.local  {ip}\n"));
    let fields = machines
        .iter()
        .map(|(host, ip)| json!({"host": host, "address": ip}));
    Ok((lines.collect(), json!({"machines": Vec::from_iter(fields)})))
}

/// The only machine in the local network that has this code.
fn find(code: &Code) -> Result<(Appliance, State), String> {
    let machines = discovery::machines()?.into_values();
    let attempts = machines.map(|ip| open(SocketAddr::new(ip, HTTPS_PORT), code));
    let (mut found, failed): (Vec<_>, Vec<_>) = attempts.partition(Result::is_ok);
    match (found.pop(), found.is_empty()) {
        (Some(only), true) => only,
        (Some(_), false) => Err(
            "several machines have this code; choose an address from `trousseau node setup`".into(),
        ),
        (None, _) => Err(Vec::from_iter(failed.into_iter().filter_map(Result::err)).join("\n")),
    }
}

/// Accepts a host name, an IP address or a URL, each with an optional port.
fn resolve(address: &str) -> Result<SocketAddr, String> {
    let host = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = host.split(['/', '#']).next().unwrap_or_default();
    if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, HTTPS_PORT));
    }
    // Unlike an ordinary lookup, this asks on every interface.
    if let Some(name) = host.strip_suffix(".local") {
        let ip = discovery::machines()?.remove(name);
        let ip = ip.ok_or_else(|| format!("{host} does not respond; use its IP address"))?;
        return Ok(SocketAddr::new(ip, HTTPS_PORT));
    }
    let found = match host.contains(':') {
        true => host_network::resolve(host),
        false => host_network::resolve(&format!("{host}:{HTTPS_PORT}")),
    };
    let connected = found.and_then(|addresses| match addresses[..] {
        [only] => Ok(only),
        _ => Ok(host_network::connect_any(&addresses)?.1),
    });
    connected.map_err(|error| format!("{host}: {error}"))
}

fn open(address: SocketAddr, code: &Code) -> Result<(Appliance, State), String> {
    let connect = move || {
        let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(stream)
    };
    Appliance::open(Box::new(connect), code.clone()).map_err(|error| match error {
        Error::Connection(error) => {
            format!("{address}: {error}; check that the machine's screen shows a setup code")
        }
        other => format!("{address}: {other}"),
    })
}

fn call(appliance: &mut Appliance, action: Action) -> Result<State, String> {
    appliance.call(action).map_err(|error| error.to_string())
}

fn find_disk<'a>(disks: &'a [Disk], name: &str) -> Result<&'a Disk, String> {
    let name = name.trim_prefix("/dev/");
    disks.iter().find(|disk| disk.name == name).ok_or_else(|| {
        let all = String::from_iter(disks.iter().map(describe));
        format!("the machine has no disk {name}; it has:\n{all}")
    })
}

/// Requires the ID of each disk that would be erased.
fn confirm(erased: &[&Disk], ids: &[String]) -> Result<(), String> {
    let missing = erased.iter().filter(|disk| !ids.contains(&disk.id));
    let options = Vec::from_iter(missing.map(|disk| format!("--erase {}", disk.id)));
    if options.is_empty() {
        return Ok(());
    }
    Err(format!(
        "nothing was changed; setup would erase:\n{}\nTo confirm, add {}",
        String::from_iter(erased.iter().copied().map(describe)),
        options.join(" ")
    ))
}

fn describe(disk: &Disk) -> String {
    let boot = if disk.is_boot_disk {
        " (boot disk)"
    } else {
        ""
    };
    let mut text = format!("\n{}{boot}: {}\n", disk.name, disk.description);
    text += &format!("  contents: {}\n", disk.contents);
    if let Some(obstacle) = &disk.obstacle {
        text += &format!("  cannot be the system disk: {obstacle}\n");
    }
    if disk.obstacle.is_none() || disk.data_obstacle.is_none() {
        text += &format!("  ID: {}\n", disk.id);
    }
    text
}

/// Shows the progress on the standard error until setup has succeeded or failed.
fn follow(appliance: &mut Appliance, mut state: State) -> Result<Output, String> {
    let (mut shown, mut deadline) = (String::new(), Instant::now() + PATIENCE);
    let mut shown_key = None;
    loop {
        if state.recovery_key != shown_key && !matches!(state.stage, Stage::Done(_)) {
            shown_key = state.recovery_key;
            notice(&shown_key.as_deref().map(describe_key).unwrap_or_default());
        }
        let step = match state.stage {
            Stage::Done(outcome) => return Ok(report(&outcome)),
            Stage::Waiting { error, .. } => {
                let why = error
                    .as_deref()
                    .unwrap_or("another client has started over");
                return Err(format!("setup has failed, and can be repeated: {why}"));
            }
            Stage::Working { step } => {
                deadline = Instant::now() + PATIENCE;
                step
            }
            Stage::Joining { problem: None } => "Joining the cluster".into(),
            Stage::Joining { problem: Some(why) } => format!("Joining the cluster: {why}"),
        };
        if step != shown {
            notice(&format!("{step}\n"));
            shown = step;
        }
        if Instant::now() > deadline {
            return Err("the node is installed, but has not reached its cluster, and keeps trying; --start-over undoes the installation".into());
        }
        state = loop {
            std::thread::sleep(POLL_INTERVAL);
            match appliance.call(Action::Status) {
                Ok(state) => break state,
                Err(Error::Connection(_) | Error::Refused(_)) if Instant::now() < deadline => {}
                Err(error) => return Err(format!("{error}; see the machine's screen")),
            }
        };
    }
}

fn describe_key(key: &str) -> String {
    format!(
        "Recovery key: {key}\nIt is shown only during setup. Keep it away from the machine.\n\n"
    )
}

fn report(outcome: &Outcome) -> Output {
    let mut text = format!("{} is ready.\n\n", outcome.name);
    text.extend(
        outcome
            .addresses
            .iter()
            .map(|ip| format!("  address       {ip}\n")),
    );
    text += &format!("  ssh host key  {}\n\n", outcome.host_key);
    text.extend(outcome.recovery_key.as_deref().map(describe_key));
    text.extend(outcome.next_steps.iter().map(|step| format!("{step}\n")));
    (printable(&text), json!(outcome))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_erased_disk_needs_its_id() {
        let [system, extra] = ["1a", "2b"].map(|id| Disk {
            id: id.into(),
            ..Disk::default()
        });
        let (erased, ids) = ([&system, &extra], ["1a", "2b"].map(String::from));
        assert_eq!(confirm(&erased, &ids), Ok(()));
        let refusal = confirm(&erased, &["1a".to_owned()]);
        assert!(refusal.is_err_and(|text| text.ends_with("add --erase 2b")));
    }

    #[test]
    fn address_can_be_written_as_on_the_screen() {
        for (text, expected) in [
            ("192.0.2.1", "192.0.2.1:443"),
            ("https://192.0.2.1/#CODE", "192.0.2.1:443"),
            ("192.0.2.1:8443", "192.0.2.1:8443"),
            ("2001:db8::1", "[2001:db8::1]:443"),
            ("https://[2001:db8::1]/", "[2001:db8::1]:443"),
            ("[2001:db8::1]:8443", "[2001:db8::1]:8443"),
        ] {
            assert_eq!(resolve(text).map(|at| at.to_string()), Ok(expected.into()));
        }
    }
}
