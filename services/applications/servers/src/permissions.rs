//! What a server is allowed to do, for the operator's review.

use crate::{Listen, Server};
use protocol::functions::Language;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;

/// One right. In JSON it is a `code` with `parameters`, and as text it continues "NAME is allowed to".
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", content = "parameters", rename_all = "kebab-case")]
#[allow(missing_docs, reason = "the text of each variant describes it")]
pub enum Permission {
    RunFunctions {
        language: Language,
        memory_mb: u32,
    },
    RunProgram {
        memory_mb: u32,
    },
    RunContainers {
        names: Vec<String>,
        memory_mb: u32,
    },
    LocalData {
        disk_mb: u32,
    },
    ReplicatedData {
        disk_mb: u32,
    },
    PlacedData {
        disk_mb: u32,
        names: Vec<String>,
    },
    Caches {
        names: Vec<String>,
        disk_mb: u32,
    },
    Listen {
        addresses: Vec<String>,
    },
    ForwardedPorts {
        addresses: Vec<String>,
    },
    Site {
        site: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        service: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        port: Option<u16>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        requires_login: bool,
    },
    LoginExempt {
        names: Vec<String>,
    },
    Login {
        names: Vec<String>,
    },
    LoginRedirects {
        names: Vec<String>,
    },
    LoginPublic {},
    Ldap {
        names: Vec<String>,
    },
    Tls {
        site: String,
    },
    LoopbackClients {},
    ProjectFiles {
        names: Vec<String>,
    },
    Folder {
        path: String,
    },
    Servers {
        names: Vec<String>,
    },
    Buckets {
        names: Vec<String>,
    },
    Hosts {
        names: Vec<String>,
    },
    Internet {},
    OnlyContainers {
        option: String,
        names: Vec<String>,
    },
}

impl Server {
    /// All its rights.
    pub fn permissions(&self) -> Vec<Permission> {
        let (memory_mb, disk_mb) = (self.memory_mb, self.disk_mb);
        if let Some(language) = self.runtime {
            return vec![Permission::RunFunctions {
                language,
                memory_mb,
            }];
        }
        let list =
            |names: &BTreeSet<String>| (!names.is_empty()).then(|| Vec::from_iter(names.clone()));
        let addresses = Vec::from_iter(self.listen.iter().map(Listen::to_string));
        let files = self.containers.as_ref().and_then(|all| list(&all.files));
        let forwarded = self.listen.iter().filter(|one| self.is_forwarded(one));
        let forwarded = Vec::from_iter(forwarded.map(|one| one.range.to_string()));
        let first = [
            Some(match self.container_names() {
                Some(names @ [_, _, ..]) => Permission::RunContainers {
                    names: names.into(),
                    memory_mb,
                },
                _ => Permission::RunProgram { memory_mb },
            }),
            Some(match self.volume {
                None => Permission::LocalData { disk_mb },
                Some(_) if self.places.is_anywhere() => Permission::ReplicatedData { disk_mb },
                Some(_) => Permission::PlacedData {
                    disk_mb,
                    names: [&self.places.on_nodes[..], &self.places.in_zones].concat(),
                },
            }),
            list(&self.caches()).map(|names| Permission::Caches { names, disk_mb }),
            (!addresses.is_empty()).then_some(Permission::Listen { addresses }),
            (!forwarded.is_empty()).then_some(Permission::ForwardedPorts {
                addresses: forwarded,
            }),
        ];
        let sites = self.sites.iter().map(|one| {
            Some(Permission::Site {
                site: one.location(),
                service: one.service.clone(),
                port: one.port,
                requires_login: self.login.is_required,
            })
        });
        let all = [
            self.tls_site()
                .cloned()
                .map(|site| Permission::Tls { site }),
            self.loopback_clients
                .then_some(Permission::LoopbackClients {}),
            files.map(|names| Permission::ProjectFiles { names }),
            self.folder.clone().map(|path| Permission::Folder { path }),
            list(&self.uses).map(|names| Permission::Servers { names }),
            list(&self.buckets).map(|names| Permission::Buckets { names }),
            list(&self.hosts).map(|names| Permission::Hosts { names }),
            self.internet.then_some(Permission::Internet {}),
        ];
        let holders = self.holders.0.clone().into_iter();
        let limits = holders.map(|(option, names)| Permission::OnlyContainers {
            option,
            names: Vec::from_iter(names),
        });
        let login = self.login.permissions().map(Some);
        let all = first.into_iter().chain(sites).chain(login).chain(all);
        all.flatten().chain(limits).collect()
    }

    /// The text of each right.
    pub fn right_list(&self) -> Vec<String> {
        self.permissions()
            .iter()
            .map(Permission::to_string)
            .collect()
    }

    /// A list of its rights, to follow a heading such as "NAME is allowed to".
    pub fn rights(&self) -> String {
        let limit = match self.runtime {
            Some(_) => {
                "Each function can read these files, and has only the rights that it was deployed with.\n"
            }
            None => "It cannot access other files, or other devices on your network.\n",
        };
        String::from_iter(self.permissions().iter().map(|one| format!("  - {one}\n"))) + limit
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = |mib: &u32| protocol::units::format_mebibytes(*mib);
        match self {
            Self::RunFunctions {
                language,
                memory_mb,
            } => write!(
                f,
                "run the {} functions of all buckets that may have functions, with {} of memory in all",
                language.as_str(),
                size(memory_mb)
            ),
            Self::RunProgram { memory_mb } => {
                write!(f, "run its own files and use {} of memory", size(memory_mb))
            }
            Self::RunContainers { names, memory_mb } => write!(
                f,
                "run its containers ({}) and use {} of memory",
                names.join(", "),
                size(memory_mb)
            ),
            Self::LocalData { disk_mb } => write!(f, "store {} of data", size(disk_mb)),
            Self::PlacedData { disk_mb, names } => write!(
                f,
                "store {} of data in a replicated volume, and run only on these nodes or zones: {}",
                size(disk_mb),
                names.join(", ")
            ),
            Self::ReplicatedData { disk_mb } => write!(
                f,
                "store {} of data in a replicated volume, and run on any node",
                size(disk_mb)
            ),
            Self::Caches { names, disk_mb } => write!(
                f,
                "keep up to {} in caches, which are not replicated or backed up, and are emptied at each start: {}",
                size(disk_mb),
                names.join(", ")
            ),
            Self::Listen { addresses } => write!(f, "listen on {}", addresses.join(", ")),
            Self::ForwardedPorts { addresses } => write!(
                f,
                "be reached from the internet at {}, on nodes with --open-ports",
                addresses.join(", ")
            ),
            Self::Site {
                site,
                service,
                port,
                requires_login,
            } => {
                match requires_login {
                    true => write!(f, "serve the web site {site} only after a login")?,
                    false => write!(f, "serve the web site {site} to all visitors")?,
                }
                service
                    .iter()
                    .try_for_each(|name| write!(f, ", from the container {name}"))?;
                port.iter()
                    .try_for_each(|number| write!(f, ", at its port {number}"))
            }
            Self::LoginExempt { names } => {
                write!(f, "serve these paths without a login: {}", names.join(", "))
            }
            Self::Login { names } => write!(
                f,
                "log in the users of these groups, and learn their names and email addresses: {}",
                names.join(", ")
            ),
            Self::LoginRedirects { names } => write!(f, "receive logins at {}", names.join(", ")),
            Self::LoginPublic {} => write!(f, "complete logins without its secret"),
            Self::Ldap { names } => write!(
                f,
                "list the users of these groups with LDAP, and check their device passwords: {}",
                names.join(", ")
            ),
            Self::Tls { site } => write!(
                f,
                "accept TLS connections for the host names of the site {site}"
            ),
            Self::LoopbackClients {} => write!(
                f,
                "see all its clients as 127.0.0.1, which many programs trust without a password"
            ),
            Self::ProjectFiles { names } => write!(
                f,
                "read these files beside its Compose file: {}",
                names.join(", ")
            ),
            Self::Folder { path } => write!(f, "read everything in {path}"),
            Self::Servers { names } => {
                write!(f, "connect to these applications: {}", names.join(", "))
            }
            Self::Buckets { names } => write!(
                f,
                "read and write these buckets, and use public ones: {}",
                names.join(", ")
            ),
            Self::Hosts { names } => write!(f, "connect to these hosts: {}", names.join(", ")),
            Self::OnlyContainers { option, names } => write!(
                f,
                "use {option} only in these containers: {}",
                names.join(", ")
            ),
            Self::Internet {} => write!(
                f,
                "connect to any web server on the internet and send it any data (no UDP)"
            ),
        }
    }
}
