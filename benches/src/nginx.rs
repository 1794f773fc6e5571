//! nginx as a reference for the cost of serving files over HTTP.

use crate::client::Connection;
use crate::error::Error;
use crate::node::{Target, free_address, terminate};
use crate::tls::Certificate;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The timeout for nginx to start accepting connections.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A running nginx with one worker per core; stopped when dropped.
pub(crate) struct Nginx {
    child: Child,
    target: Target,
}

impl Nginx {
    /// Starts nginx with `directory` as its document root and working directory, with TLS if there
    /// is a certificate. Returns `None` if nginx is not installed.
    pub(crate) fn start(
        directory: &Path,
        certificate: Option<&Certificate>,
    ) -> Result<Option<Nginx>, Error> {
        let program = ["/usr/sbin/nginx", "/usr/bin/nginx", "/usr/local/sbin/nginx"];
        let Some(program) = program
            .into_iter()
            .map(PathBuf::from)
            .find(|path| path.exists())
        else {
            return Ok(None);
        };
        let address = free_address()?;
        let root = directory.display();
        let (ssl, files) = match certificate {
            None => ("", String::new()),
            Some(Certificate { chain, key, .. }) => (
                " ssl",
                format!(
                    "ssl_protocols TLSv1.3; ssl_certificate {}; ssl_certificate_key {};",
                    chain.display(),
                    key.display()
                ),
            ),
        };
        let config = format!(
            "daemon off; worker_processes auto; pid {root}/pid; error_log {root}/error.log;\n\
             {}\
             events {{ worker_connections 1024; }}\n\
             http {{ access_log off; sendfile on; tcp_nodelay on; keepalive_requests 1000000;\n\
             server {{ listen {address}{ssl}; {files} root {root}; }} }}\n",
            // Without this line nginx's workers could not read files that belong to root.
            if nix::unistd::getuid().is_root() {
                "user root;\n"
            } else {
                ""
            },
        );
        let path = directory.join("nginx.conf");
        fs::write(&path, config).map_err(Error::io("nginx.conf"))?;
        let child = Command::new(program)
            .arg("-c")
            .arg(&path)
            .args(["-g", ""])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(Error::io("nginx"))?;
        let text = |text: &str| text.to_owned();
        let target = Target {
            address,
            access_key: text("nobody"),
            secret_key: text("nothing"),
            region: text("nowhere"),
        };
        let nginx = Nginx { child, target };
        let begin = Instant::now();
        while Connection::open(&nginx.target).is_err() {
            if begin.elapsed() > TIMEOUT {
                return Err(Error::Node("timed out waiting for nginx".to_owned()));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(Some(nginx))
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The process ID of its master process.
    pub(crate) fn pid(&self) -> i32 {
        i32::try_from(self.child.id()).unwrap_or(0)
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        terminate(&mut self.child);
    }
}
