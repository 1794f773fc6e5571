//! The host's files for name resolution: resolv.conf(5) and hosts(5). The resolver opens no file, so
//! `config` reads them, and updates the settings of the bus and the resolver whenever the files
//! change.

use crate::{Failure, Node};
use node_config::{LIST_MAX, NameServer, NodeConfig};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use system_service::files::{self, Version};

const RESOLV_CONF: &str = "resolv.conf";
const HOSTS: &str = "hosts";

/// The rest of a longer file is ignored.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The maximum size of the names and addresses from `hosts`. They share a start message with all
/// other settings.
const HOSTS_BYTES_MAX: usize = 8 << 10;
/// The encoding overhead of one name and its address in the settings.
const ENTRY_OVERHEAD_BYTES: usize = 12;

/// The state of both files at the last check.
#[derive(Serialize, Deserialize)]
pub struct NameFiles {
    directory: PathBuf,
    /// True if the operator has configured no name servers.
    uses_resolv_conf: bool,
    hosts: Vec<(String, IpAddr)>,
    versions: [Option<Version>; 2],
}

impl NameFiles {
    /// Reads the files in `directory`, and gives `node` the host's name servers if it has none.
    pub fn read(directory: PathBuf, node: &mut NodeConfig) -> Self {
        let mut files = Self {
            directory,
            uses_resolv_conf: node.nameservers.is_empty(),
            hosts: Vec::new(),
            versions: [None; 2],
        };
        files.versions = files.current_versions();
        files.load(node);
        files
    }

    /// Like [`NameFiles::read`], for a changed configuration.
    pub(crate) fn reread(&self, node: &mut NodeConfig) -> Self {
        Self::read(self.directory.clone(), node)
    }

    pub(crate) fn hosts(&self) -> &[(String, IpAddr)] {
        &self.hosts
    }

    /// Returns whether the name servers or the hosts have changed.
    fn check(&mut self, node: &mut NodeConfig) -> bool {
        let versions = self.current_versions();
        std::mem::replace(&mut self.versions, versions) != versions && self.load(node)
    }

    fn paths(&self) -> [PathBuf; 2] {
        [RESOLV_CONF, HOSTS].map(|name| self.directory.join(name))
    }

    /// Both files, as they were last read.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (PathBuf, Option<Version>)> {
        self.paths().into_iter().zip(self.versions)
    }

    fn current_versions(&self) -> [Option<Version>; 2] {
        self.paths().map(|path| files::version(&path).ok())
    }

    fn load(&mut self, node: &mut NodeConfig) -> bool {
        let before = (node.nameservers.clone(), std::mem::take(&mut self.hosts));
        if self.uses_resolv_conf {
            node.nameservers = parse_servers(self.lines(RESOLV_CONF));
        }
        self.hosts = parse_hosts(self.lines(HOSTS));
        before.0 != node.nameservers || before.1 != self.hosts
    }

    /// A file that cannot be read has no lines.
    fn lines(&self, name: &str) -> impl Iterator<Item = String> + use<> {
        let file = File::open(self.directory.join(name)).into_iter();
        let lines = file.flat_map(|file| BufReader::new(file.take(FILE_BYTES_MAX)).split(b'\n'));
        let lines = lines.map_while(Result::ok);
        lines.map(|line| String::from_utf8_lossy(&line).into_owned())
    }
}

impl Node<'_> {
    /// Applies a change of the files. The orchestrator then restarts the resolver, if it runs.
    pub(crate) fn reload_name_files(&mut self) -> Result<(), Failure> {
        let files = self
            .state
            .name_files
            .as_mut()
            .filter(|_| self.init.board.has_started);
        if files.is_some_and(|files| files.check(&mut self.state.node)) {
            runtime::info!("/etc/resolv.conf or /etc/hosts has changed");
            self.send_plan(Vec::new())?;
        }
        Ok(())
    }
}

/// Returns every (name, address) pair. Skips ad-blocking entries (`0.0.0.0`), because such lists
/// can be very long.
fn parse_hosts(lines: impl Iterator<Item = impl AsRef<str>>) -> Vec<(String, IpAddr)> {
    let (mut hosts, mut bytes) = (Vec::new(), 0);
    for line in lines {
        let entry = line.as_ref().split('#').next().unwrap_or_default();
        let mut fields = entry.split_whitespace();
        let address = fields.next().and_then(|word| word.parse::<IpAddr>().ok());
        let Some(address) = address.filter(|address| !address.is_unspecified()) else {
            continue;
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        for name in fields.filter(|name| name.bytes().all(is_plain)) {
            bytes += name.len() + address.to_string().len() + ENTRY_OVERHEAD_BYTES;
            if bytes > HOSTS_BYTES_MAX {
                return hosts;
            }
            hosts.push((name.trim_end_matches('.').to_owned(), address));
        }
    }
    hosts
}

/// If the file lists no server, the host queries localhost.
fn parse_servers(lines: impl Iterator<Item = impl AsRef<str>>) -> Vec<NameServer> {
    let servers = lines.filter_map(|line| {
        let mut fields = line.as_ref().split_whitespace();
        let is_server = fields.next() == Some("nameserver");
        let address: Option<IpAddr> = fields.next().and_then(|word| word.parse().ok());
        address.filter(|_| is_server)
    });
    let servers: Vec<NameServer> = servers.take(LIST_MAX).map(NameServer::from).collect();
    match servers.is_empty() {
        true => vec![IpAddr::V4(Ipv4Addr::LOCALHOST).into()],
        false => servers,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_read_in_order() {
        let check = |text: &str, expected: &[&str]| {
            let found = parse_servers(text.lines());
            let found: Vec<String> = found.iter().map(|one| one.0.to_string()).collect();
            assert_eq!(found, expected, "{text:?}");
        };
        let usual = "# By NetworkManager\nsearch lan\nnameserver 192.168.1.1\nnameserver\t2001:db8::1 \r\noptions edns0\n";
        check(usual, &["192.168.1.1:53", "[2001:db8::1]:53"]);
        check("#nameserver 192.168.1.1\n", &["127.0.0.1:53"]);
        check(
            "nameserver fe80::1%eth0\nnameserver 127.0.0.53",
            &["127.0.0.53:53"],
        );
        check("", &["127.0.0.1:53"]);
    }

    #[test]
    fn hosts_have_aliases_and_comments() {
        let text =
            "# a\n10.0.0.5\tnas nas.lan. # b\n0.0.0.0 ads\nfe80::1%eth0 c\n::1 localhost\r\nd";
        assert_eq!(
            format!("{:?}", parse_hosts(text.lines())),
            r#"[("nas", 10.0.0.5), ("nas.lan", 10.0.0.5), ("localhost", ::1)]"#
        );
    }

    #[test]
    fn configured_name_servers_override_resolv_conf() {
        let etc = tempfile::tempdir().unwrap();
        let configured = NodeConfig::parse("nameservers = ['10.0.0.1']").unwrap();
        for (mut node, expected) in [
            (NodeConfig::default(), "10.0.0.2:53"),
            (configured, "10.0.0.1:53"),
        ] {
            let _ = std::fs::remove_file(etc.path().join(RESOLV_CONF));
            let mut files = NameFiles::read(etc.path().into(), &mut node);
            assert!(!files.check(&mut node));
            std::fs::write(etc.path().join(RESOLV_CONF), "nameserver 10.0.0.2").unwrap();
            assert_eq!(files.check(&mut node), files.uses_resolv_conf);
            assert_eq!(node.nameservers[0].0.to_string(), expected);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_file_fits_into_the_settings(line in "(::1|10.0.0.1|nameserver|.{0,4})( [a-z#]{1,40}| .{0,4}){0,9}") {
            let lines = || std::iter::repeat_n(&line, 500);
            assert!(format!("{:?}", parse_hosts(lines())).len() <= HOSTS_BYTES_MAX);
            assert!((1..=LIST_MAX).contains(&parse_servers(lines()).len()));
        }
    }
}
