//! Routes a host name to S3, a web site or the web console, because they share one https address.

use crate::names::{is_below, split_host};
use std::net::IpAddr;

/// The suffixes of names that exist only in a local network (RFC 6761, 6762, 8375, and common
/// router defaults). No public CA issues certificates for them.
pub const LOCAL_NAMES: [&str; 6] = ["localhost", "local", "lan", "home", "internal", "home.arpa"];

/// The service for a host name, and the bucket that the name refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostService {
    /// The S3 API. `None` means path-style requests.
    S3(Option<String>),
    /// The web site of a bucket.
    Site(String),
    /// The web console.
    Console,
}

/// The host names that the operator has configured, in lower case and without ports.
#[derive(Debug, Clone, Default)]
pub struct KnownHosts {
    /// Host names of S3; their subdomains are buckets.
    pub s3: Vec<String>,
    /// Domains whose subdomains are the web sites of buckets.
    pub sites: Vec<String>,
    /// The host name of the web console.
    pub console: Option<String>,
}

impl KnownHosts {
    /// Whether `host` belongs to the web console. That includes its subdomains, because a site
    /// there could replace the console's passkeys in a browser.
    pub fn is_console(&self, host: &str) -> bool {
        self.console
            .as_ref()
            .is_some_and(|console| host == console || is_below(host, console))
    }

    /// The service for `host`, a lower-case name or an IP address.
    ///
    /// The longest known suffix decides, and S3 wins a tie: SDKs prepend the bucket to the
    /// endpoint's name, whereas a browser can use another domain. Any other public name is the
    /// custom domain of a site.
    pub fn service_of(&self, host: &str) -> HostService {
        if self.is_console(host) {
            return HostService::Console;
        }
        if host.parse::<IpAddr>().is_ok() || self.s3.iter().any(|known| known == host) {
            return HostService::S3(None);
        }
        let longest = |known: &[String]| {
            let parents = known.iter().filter(|known| is_below(host, known));
            parents.map(String::len).max()
        };
        match (longest(&self.s3), longest(&self.sites)) {
            (Some(s3), sites) if sites.is_none_or(|sites| sites <= s3) => {
                HostService::S3(split_host(host, &self.s3))
            }
            (_, Some(_)) => {
                let bucket = split_host(host, &self.sites);
                HostService::Site(bucket.unwrap_or_else(|| host.to_owned()))
            }
            _ if is_public(host) => HostService::Site(host.to_owned()),
            _ => HostService::S3(None),
        }
    }
}

/// Whether a CA can issue a certificate for this host name.
pub fn is_public(host: &str) -> bool {
    let is_local = |suffix: &str| host == suffix || is_below(host, suffix);
    let is_address = host.parse::<IpAddr>().is_ok();
    host.contains('.') && !is_address && !LOCAL_NAMES.into_iter().any(is_local)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_known_suffix_decides() {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let known = KnownHosts {
            s3: owned(&["localhost", "s3.localhost", "s3.example.org"]),
            sites: owned(&["example.org", "web.localhost", "localhost"]),
            console: Some("console.example.org".into()),
        };
        let s3 = |bucket: Option<&str>| HostService::S3(bucket.map(str::to_owned));
        let site = |bucket: &str| HostService::Site(bucket.to_owned());
        for (host, expected) in [
            ("192.168.1.20", s3(None)),
            ("2001:db8::1", s3(None)),
            ("localhost", s3(None)),
            ("s3.example.org", s3(None)),
            ("photos.s3.example.org", s3(Some("photos"))),
            ("photos.example.org", site("photos")),
            ("example.org", site("example.org")),
            ("photos.localhost", s3(Some("photos"))),
            ("photos.web.localhost", site("photos")),
            ("www.association.net", site("www.association.net")),
            ("console.example.org", HostService::Console),
            ("a.console.example.org", HostService::Console),
            ("myconsole.example.org", site("myconsole")),
            ("nas", s3(None)),
            ("nas.lan", s3(None)),
        ] {
            assert_eq!(known.service_of(host), expected, "{host}");
        }
    }

    #[test]
    fn local_network_names_are_not_public() {
        for host in ["example.org", "a.b.example.org", "localhost.org"] {
            assert!(is_public(host), "{host}");
        }
        for host in [
            "nas",
            "nas.local",
            "a.localhost",
            "10.0.0.1",
            "::1",
            "x.home.arpa",
            "",
        ] {
            assert!(!is_public(host), "{host}");
        }
    }
}
