//! The command line: parses the arguments and runs the command. The running node answers the
//! commands in `protocol::verbs`. This process runs the other commands, such as `up`, `caps --can`,
//! `backup`, `install` and `run`.

use crate::help::{help_about, not_a_verb, not_an_option, usage};
use crate::kept_services::KeptServices;
use crate::listeners::CONSOLE_PORT;
use crate::output::print;
use crate::{
    completion, control, extra_services, follow, function, image, install, nodes, own_services,
    repeated_options, text_file, up,
};
use node_config::{Console, Copies, Invitation, Name, NodeConfig, Platform};
use protocol::verbs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

/// The parsed arguments of every command except `image`.
struct CommandLine {
    data: PathBuf,
    json: bool,
    /// The file of `--config`.
    config: Option<PathBuf>,
    /// The settings that the flags of `up` set.
    flags: NodeConfig,
    services: Vec<PathBuf>,
    nodes: Option<u16>,
    zones: Option<u16>,
    /// The flags that only `up` has, as they were given.
    of_up: Vec<String>,
    /// All other arguments.
    verb: Vec<String>,
}

/// Separates the values of `--option=value`.
fn separate_values(arguments: Vec<String>) -> Vec<String> {
    let separate = |argument: String| match argument.split_once('=') {
        Some((option, value)) if option.starts_with("--") => vec![option.into(), value.into()],
        _ => vec![argument],
    };
    arguments.into_iter().flat_map(separate).collect()
}

/// Why `up` does not start.
#[derive(Debug, PartialEq, Eq)]
enum Mistake {
    /// In the arguments.
    Usage(String),
    /// In the file of `--config`.
    Config(String),
}

/// Runs the command. Exit status: 0 success, 1 refused or failed, 2 usage error.
pub(crate) fn run(mut arguments: Vec<String>) -> ExitCode {
    // The command of a server has its own options.
    let words = arguments
        .iter()
        .enumerate()
        .skip_while(|(_, word)| *word != "install");
    let end = words
        .filter(|(_, word)| *word == "--")
        .map(|(at, _)| at)
        .next();
    let command = arguments.split_off(end.unwrap_or(arguments.len()));
    let arguments = separate_values(arguments);
    if let Err(mistake) = repeated_options::check(&arguments) {
        return usage(&mistake);
    }
    if let Some((first, rest)) = arguments.split_first()
        && first == "image"
    {
        return match image::Options::parse(rest.iter().cloned()) {
            Ok(options) => image::image(&options),
            Err(mistake) => usage(&mistake),
        };
    }
    if arguments.first().is_some_and(|first| first == "complete") {
        return completion::complete();
    }
    let mut line = match CommandLine::parse(arguments) {
        Ok(line) => line,
        Err(mistake) => return usage(&mistake),
    };
    line.verb.extend(command);
    let verb: Vec<&str> = line.verb.iter().map(String::as_str).collect();
    match verb.as_slice() {
        [] | ["up"] => match line.options_of_up() {
            Ok((options, size)) => {
                for warning in up::unused_settings(&options.node) {
                    eprintln!("trousseau: warning: {warning}");
                }
                match size {
                    None => up::up(options),
                    Some(size) => nodes::up(&options, size),
                }
            }
            Err(Mistake::Usage(mistake)) => usage(&mistake),
            Err(Mistake::Config(mistake)) => {
                eprintln!("trousseau: {mistake}");
                ExitCode::FAILURE
            }
        },
        [.., "--help" | "-h"] | ["help", ..] => help_about(&verb),
        ["up", extra, ..] => usage(&format!("`up` has no argument `{extra}`")),
        ["version" | "--version" | "-V"] => {
            print(concat!("trousseau ", env!("CARGO_PKG_VERSION"), "\n"))
        }
        [first, ..] => {
            // `caps --can` needs only manifests and no running node.
            let needs_manifests = matches!(verb.as_slice(), ["caps", "--can", ..]);
            let mut of_up = line.of_up.iter();
            if let Some(flag) = of_up.find(|flag| *flag != "--service" || !needs_manifests) {
                return usage(&format!("{flag} is an option of `up`, not of `{first}`"));
            }
            if let ["restore" | "run" | "stop", _, ..] = verb.as_slice() {
                // These change the node without its `console` service. They report a missing node.
                let _ = control::call(&line.data, &["note".into(), verb.join(" ")], false, None);
            }
            match verb.as_slice() {
                ["caps", "--can", from, to] => match extra_services::read(&line.services) {
                    Ok((mut services, mut policy)) => {
                        KeptServices::of(&line.data).join(&mut services, &mut policy);
                        let (status, text) = console::can(&policy, from, to, line.json);
                        control::show(status, &text)
                    }
                    Err(why) => control::show(1, &format!("trousseau: {why}\n")),
                },
                ["caps", "--can", ..] => usage("caps --can needs two names"),
                words if install::is_about_a_server(words) => {
                    let (status, text) = install::command(&line.data, words, line.json);
                    control::show(status, &text)
                }
                // The command line itself reads and writes the backup.
                ["backup" | "restore", ..] => {
                    let connect = control::connect_for_backup;
                    let (status, text) = backups::run(&verb, line.json, &line.data, connect);
                    control::show(status, &text)
                }
                ["logs", ..] if verb.contains(&"--follow") => {
                    follow::logs(&line.data, &line.verb, line.json)
                }
                ["function", words @ ..] if !matches!(words, ["allow" | "deny", ..]) => {
                    let (status, text) = function::command(&line.data, words, line.json);
                    control::show(status, &text)
                }
                ["new" | "run" | "stop", ..] => {
                    let (status, text) = own_services::command(&line.data, &verb, line.json);
                    control::show(status, &text)
                }
                [first, ..]
                    if !verbs::VERBS
                        .iter()
                        .any(|form| form.words.first() == Some(first)) =>
                {
                    usage(&not_a_verb(first))
                }
                // The `console` service checks the arguments of a command.
                _ => control::run(&line.data, &line.verb, line.json),
            }
        }
    }
}

impl CommandLine {
    fn parse(arguments: Vec<String>) -> Result<Self, String> {
        let mut line = Self {
            data: PathBuf::from(control::DEFAULT_DATA),
            json: false,
            config: None,
            flags: NodeConfig::default(),
            services: Vec::new(),
            nodes: None,
            zones: None,
            of_up: Vec::new(),
            verb: Vec::new(),
        };
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let mut value = || {
                let value = arguments.next();
                value.ok_or_else(|| format!("{argument} needs a value"))
            };
            let is_up = line.verb.first().is_none_or(|verb| verb == "up");
            match argument.as_str() {
                "--data" => line.data = value()?.into(),
                "--json" => line.json = true,
                "--open-ports" => {
                    line.flags.https.open_ports = Some(true);
                    line.of_up.push(argument);
                }
                "--accept-loss" => {
                    // A new value for each start: a restart within this run does not accept another
                    // loss.
                    let value = format!("{}{}", init::ACCEPT_LOSS_PREFIX, runtime::unix_ms());
                    let name = Name::try_from(value)?;
                    line.flags.accept_loss = Some(name);
                    line.of_up.push(argument);
                }
                "--s3" | "--s3-domain" | "--object-ownership" | "--ssh" | "--trusted-proxy"
                | "--web" | "--web-domain" | "--webhook" | "--alert" | "--nameserver"
                | "--authorities" | "--https" | "--http" | "--domain" | "--certificate"
                | "--acme" | "--public-address" | "--console" | "--nodes" | "--zones" => {
                    let value = value()?;
                    line.set(argument, value)?;
                }
                // The node's commands can have options with these names, for example
                // `logs --service S`.
                "--config" | "--service" | "--name" | "--zone" | "--capacity" | "--mesh"
                | "--gossip" | "--join" | "--copies"
                    if is_up =>
                {
                    let value = value()?;
                    line.set(argument, value)?;
                }
                "--help" | "--version" => line.verb.push(argument),
                option if is_up && option.starts_with("--") => {
                    return Err(not_an_option(option));
                }
                _ => line.verb.push(argument),
            }
        }
        Ok(line)
    }

    /// Sets the value of a flag that only `up` has.
    fn set(&mut self, flag: String, value: String) -> Result<(), String> {
        let wrong = |why: String| format!("{flag}: {why}");
        let node = &mut self.flags;
        match flag.as_str() {
            "--config" => self.config = Some(value.into()),
            "--service" => self.services.push(value.into()),
            "--nodes" => self.nodes = Some(count(&value).map_err(wrong)?),
            "--zones" => self.zones = Some(count(&value).map_err(wrong)?),
            "--s3" => node.s3.listen = Some(address(&value, 3900).map_err(wrong)?),
            "--ssh" => node.ssh.listen = Some(address(&value, 2222).map_err(wrong)?),
            "--web" => node.web.listen = Some(address(&value, 3902).map_err(wrong)?),
            "--https" => node.https.listen = Some(address(&value, 443).map_err(wrong)?),
            "--http" => node.https.http = Some(address(&value, 80).map_err(wrong)?),
            "--console" if value == "none" => node.console = Console::at(None),
            "--console" => {
                node.console = Console::at(Some(address(&value, CONSOLE_PORT).map_err(wrong)?))
            }
            "--domain" => node.https.domains.push(value.to_ascii_lowercase()),
            "--public-address" => {
                let address = value
                    .parse()
                    .map_err(|_| format!("{value:?} is not an IP address"));
                node.https.public_addresses.push(address.map_err(wrong)?);
            }
            "--certificate" => node.https.certificates.push(value.into()),
            "--acme" => node.https.acme = Some(value.try_into().map_err(wrong)?),
            "--s3-domain" => {
                let local = || NodeConfig::defaults(Platform::Host).s3.hosts;
                let hosts = node
                    .s3
                    .hosts
                    .get_or_insert_with(|| local().unwrap_or_default());
                hosts.push(value);
            }
            "--object-ownership" => {
                node.s3.object_ownership = Some(value.try_into().map_err(wrong)?);
            }
            "--trusted-proxy" => {
                let proxies = value.try_into().map_err(wrong)?;
                node.trusted_proxies.push(proxies);
            }
            "--web-domain" => node.web.domains.push(value),
            "--webhook" => {
                let webhook = match value.split_once('=') {
                    Some((name, url)) => format!("{name}={}", secret(url).map_err(wrong)?),
                    None => value,
                };
                node.webhooks.add(&webhook).map_err(wrong)?;
            }
            "--alert" => node.alerts.push(value),
            "--nameserver" => node.nameservers.push(value.try_into().map_err(wrong)?),
            "--authorities" => {
                let text = text_file::read(value.as_ref()).map_err(wrong)?;
                node.authorities = Some(text.try_into()?);
            }
            "--name" => node.name = Some(value.try_into().map_err(wrong)?),
            "--zone" => node.zone = Some(value.try_into().map_err(wrong)?),
            "--capacity" => node.cluster.capacity = Some(value.try_into().map_err(wrong)?),
            "--mesh" => node.cluster.mesh = Some(value.try_into().map_err(wrong)?),
            "--gossip" => node.cluster.gossip = Some(value.try_into().map_err(wrong)?),
            "--copies" => node.cluster.copies = Some(value.try_into().map_err(wrong)?),
            "--join" => {
                let token = secret(&value).and_then(Invitation::try_from);
                node.cluster.join = Some(token.map_err(wrong)?);
            }
            _ => return Err(not_an_option(&flag)),
        }
        self.of_up.push(flag);
        Ok(())
    }

    /// The options of `up`, and the size of a cluster on this host. The file of `--config`
    /// overrides the defaults, and flags override the file.
    fn options_of_up(self) -> Result<(up::Options, Option<nodes::Size>), Mistake> {
        let node = match &self.config {
            None => NodeConfig::parse_with("", self.flags)
                .map_err(|mistake| Mistake::Usage(mistake.what))?,
            Some(file) => {
                let text = text_file::read(file).map_err(Mistake::Config)?;
                NodeConfig::parse_with(&text, self.flags)
                    .map_err(|mistake| Mistake::Config(mistake.in_file(file)))?
            }
        };
        let size = cluster_size(self.nodes, self.zones, &node).map_err(Mistake::Usage)?;
        let options = up::Options {
            config: self.config,
            data: self.data,
            json: self.json,
            services: self.services,
            is_own_command: true,
            node: NodeConfig::defaults(Platform::Host).overridden_by(node),
        };
        Ok((options, size))
    }
}

/// Checks `--nodes` and `--zones` against the other settings.
fn cluster_size(
    nodes: Option<u16>,
    zones: Option<u16>,
    node: &NodeConfig,
) -> Result<Option<nodes::Size>, String> {
    let Some(nodes) = nodes else {
        return match zones {
            None => Ok(None),
            Some(_) => Err("--zones needs --nodes".into()),
        };
    };
    let zones = zones.unwrap_or(nodes);
    if zones > nodes {
        return Err(format!("--zones: {nodes} nodes have at most {nodes} zones"));
    }
    let copies = node.cluster.copies.map(|Copies(copies)| copies);
    if let Some(copies) = copies.filter(|copies| u16::from(*copies) > nodes) {
        return Err(format!(
            "--copies: {nodes} nodes have at most {nodes} copies, not {copies}"
        ));
    }
    let of_one_node = [
        ("--ssh", node.ssh.listen.is_some()),
        ("--https", node.https.listen.is_some()),
        ("--name", node.name.is_some()),
        ("--zone", node.zone.is_some()),
        ("--mesh", node.cluster.mesh.is_some()),
        ("--gossip", node.cluster.gossip.is_some()),
        ("--join", node.cluster.join.is_some()),
    ];
    if let Some((option, _)) = of_one_node.iter().find(|(_, is_set)| *is_set) {
        return Err(format!(
            "{option} is a setting of one node, and cannot be combined with --nodes"
        ));
    }
    let s3 = node
        .s3
        .listen
        .or(NodeConfig::defaults(Platform::Host).s3.listen);
    let s3 = s3.map_or(0, |address| address.port());
    let taken = [s3, s3.saturating_add(nodes::MESH_FROM_S3)];
    let taken_by = |web: u16| taken.iter().find(|first| first.abs_diff(web) < nodes);
    let web = node.web.listen.map(|address| address.port());
    match web.and_then(|web| Some((web, taken_by(web)?))) {
        Some((web, first)) => Err(format!(
            "--web: the nodes would use the ports from {web}, but they use those from {first} already: choose another one, such as 8080"
        )),
        None => Ok(Some(nodes::Size { nodes, zones })),
    }
}

/// The value of an option that can contain a secret: `value` itself, or the content of FILE for
/// `@FILE`, because every user of the host can read the arguments of a process.
fn secret(value: &str) -> Result<String, String> {
    match value.strip_prefix('@') {
        None => Ok(value.to_owned()),
        Some(file) => text_file::read(file.as_ref()).map(|text| text.trim().to_owned()),
    }
}

fn count(text: &str) -> Result<u16, String> {
    let most = nodes::NODES_MAX;
    let number = text
        .parse()
        .ok()
        .filter(|number| (1..=most).contains(number));
    number.ok_or_else(|| format!("{text:?}: expected a number from 1 to {most}"))
}

/// The address of a listener; `:PORT` means all addresses of this host. `example`: a usual port.
fn address(text: &str, example: u16) -> Result<SocketAddr, String> {
    let numeric = match text.rsplit_once(':') {
        Some(("", port)) => format!("[::]:{port}"),
        Some(("localhost", port)) => format!("127.0.0.1:{port}"),
        _ => text.to_owned(),
    };
    let address: SocketAddr = numeric.parse().map_err(|_| {
        format!(
            "{text:?}: expected ADDRESS:PORT, for example 127.0.0.1:{example} or [::]:{example}"
        )
    })?;
    match address.port() {
        0 => Err("expected a port from 1 to 65535".into()),
        _ => Ok(address),
    }
}

#[cfg(test)]
mod tests;
