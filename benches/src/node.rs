//! The measured node: started for this run, or already running.

use crate::error::Error;
use crate::load::Server;
use crate::options::{Mode, Options};
use crate::tls::Certificate;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The timeout for startup (until the ready line) and for shutdown after SIGTERM.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The host name of the website for `--visitors`.
pub(crate) const SITE: &str = "visited.web.localhost";

/// The server's address and the credentials.
#[derive(Clone, Debug, Default)]
pub(crate) struct Target {
    /// `127.0.0.1:3900`
    pub(crate) address: String,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
    pub(crate) region: String,
}

/// The node under test. Dropping it stops the node, if this run started it.
pub(crate) struct Node {
    target: Target,
    root_pid: Option<i32>,
    process: Option<Process>,
}

struct Process {
    child: Child,
    binary: PathBuf,
    /// The address of `web`, if enabled.
    web: Option<String>,
    /// The address of `https`, and the certificate of [`SITE`].
    https: Option<(String, Certificate)>,
    /// Deleted at the end; contains the node's log until then.
    directory: PathBuf,
}

impl Node {
    /// Starts the binary, or uses the running server from the options.
    pub(crate) fn start_or_attach(options: &Options) -> Result<Node, Error> {
        if let Some(binary) = &options.binary {
            return Node::start(options, binary.clone());
        }
        // Without `--binary`, the parser requires these options.
        let target = Target {
            address: options.attach.clone().unwrap_or_default(),
            access_key: options.access_key.clone().unwrap_or_default(),
            secret_key: options.secret_key.clone().unwrap_or_default(),
            region: options.region.clone(),
        };
        Ok(Node {
            target,
            root_pid: options.pid,
            process: None,
        })
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The PID of the node's root process, if known.
    pub(crate) fn root_pid(&self) -> Option<i32> {
        self.root_pid
    }

    pub(crate) fn server(&self) -> Server {
        Server {
            targets: vec![self.target.clone()],
            roots: self.root_pid.into_iter().collect(),
            retries: 0,
        }
    }

    /// The website address; only with `--visitors` and `--functions`.
    pub(crate) fn web(&self) -> Option<&str> {
        self.process.as_ref()?.web.as_deref()
    }

    /// The HTTPS address, and the certificate of the site [`SITE`]; only with `--tls`.
    pub(crate) fn https(&self) -> Option<&(String, Certificate)> {
        self.process.as_ref()?.https.as_ref()
    }

    /// Runs an operator command, and returns its output.
    pub(crate) fn command(&self, args: &[&str]) -> Result<String, Error> {
        let process = self
            .process
            .as_ref()
            .ok_or(Error::Node("the node was not started by this run".into()))?;
        let output = Command::new(&process.binary)
            .arg("--data")
            .args(self.data().map(|data| {
                Some(data.join("n1"))
                    .filter(|first| first.exists())
                    .unwrap_or(data)
            }))
            .args(args)
            .output();
        let output = output.map_err(Error::io(args.join(" ")))?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into()),
            false => Err(Error::Node(format!(
                "{}{}",
                String::from_utf8_lossy(&output.stderr),
                self.log_tail()
            ))),
        }
    }

    fn start(options: &Options, binary: PathBuf) -> Result<Node, Error> {
        let address = free_address()?;
        let port = address.rsplit(':').next().unwrap_or_default();
        let name = format!("trousseau-bench-{}-{port}", std::process::id());
        let directory = options.data.join(name);
        let path = directory.display().to_string();
        fs::create_dir_all(&directory).map_err(Error::io(path))?;
        let web = match options.mode() {
            Mode::Visitors(_) | Mode::Functions(_) => Some(free_address()?),
            _ => None,
        };
        let https = match options.tls {
            true => Some((free_address()?, Certificate::create(SITE, &directory)?)),
            false => None,
        };
        let cluster = match options.mode() {
            Mode::Functions(nodes @ 2..) => Some(format!("--nodes={nodes}")),
            _ => None,
        };
        let mut child = spawn(
            Command::new(&binary),
            &directory,
            &address,
            web_options(web.as_deref(), https.as_ref())
                .into_iter()
                .chain(cluster.as_deref()),
        )?;
        let root_pid = i32::try_from(child.id()).ok();
        let line = first_line(&mut child);
        let node = |target| Node {
            target,
            root_pid,
            process: Some(Process {
                child,
                binary,
                web,
                https,
                directory,
            }),
        };
        match line.and_then(|line| parse_ready(&line)) {
            Ok(target) => Ok(node(target)),
            Err(error) => {
                // Stops the node and reports the end of its log, which says more than the error.
                let mut node = node(Target::default());
                let log = node.log_tail();
                let _ = node.stop();
                Err(Error::Node(format!(
                    "{error}\nlast lines of its log:\n{log}"
                )))
            }
        }
    }

    /// The last lines of the node's log.
    fn log_tail(&self) -> String {
        let process = self.process.as_ref();
        process.map_or_else(String::new, |process| log_tail(&process.directory))
    }

    /// The data directory of a node that was started for this run.
    pub(crate) fn data(&self) -> Option<PathBuf> {
        let process = self.process.as_ref()?;
        Some(process.directory.join("data"))
    }

    /// Stops the node and starts it again on the same data. Returns the time from its start to its
    /// ready line.
    pub(crate) fn restart(&mut self) -> Result<Duration, Error> {
        let Some(mut process) = self.process.take() else {
            return Err(Error::Node(
                "the node was not started by this run".to_owned(),
            ));
        };
        let stopped = terminate(&mut process.child);
        let begin = Instant::now();
        let spawned = spawn(
            Command::new(&process.binary),
            &process.directory,
            &self.target.address,
            web_options(process.web.as_deref(), process.https.as_ref()),
        );
        let spawned = spawned.map(|child| process.child = child);
        self.root_pid = i32::try_from(process.child.id()).ok();
        let line = spawned.and_then(|()| first_line(&mut process.child));
        let elapsed = begin.elapsed();
        self.process = Some(process);
        parse_ready(&line?)?;
        match stopped {
            true => Ok(elapsed),
            false => Err(Error::Node("the node did not stop on SIGTERM".to_owned())),
        }
    }

    /// Stops a node that was started for this run and deletes its data. Does nothing with
    /// `--attach`.
    pub(crate) fn stop(&mut self) -> Result<(), Error> {
        let Some(mut process) = self.process.take() else {
            return Ok(());
        };
        let stopped = terminate(&mut process.child);
        let path = process.directory.display().to_string();
        fs::remove_dir_all(&process.directory).map_err(Error::io(path))?;
        if stopped {
            Ok(())
        } else {
            Err(Error::Node("the node did not stop on SIGTERM".to_owned()))
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// The last lines of the log of a node that was started on `directory`.
pub(crate) fn log_tail(directory: &Path) -> String {
    let log = fs::read_to_string(directory.join("log")).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    lines
        .get(lines.len().saturating_sub(20)..)
        .unwrap_or_default()
        .join("\n")
}

/// The options of `up` for web sites.
fn web_options<'a>(web: Option<&'a str>, https: Option<&'a (String, Certificate)>) -> Vec<&'a str> {
    let mut args = web.map_or(Vec::new(), |web| vec!["--web", web]);
    if let Some((address, Certificate { chain, key, .. })) = https {
        args.extend(["--https", address]);
        for file in [chain, key] {
            args.extend(["--certificate", file.to_str().unwrap_or_default()]);
        }
    }
    args
}

/// Starts a node on `directory`. `command` is the program without arguments; `extra_args` follow
/// the data directory and the S3 address. The log is also written to `directory`.
pub(crate) fn spawn<'a>(
    mut command: Command,
    directory: &Path,
    address: &str,
    extra_args: impl IntoIterator<Item = &'a str>,
) -> Result<Child, Error> {
    let log = directory.join("log");
    let log = File::options().create(true).append(true).open(log);
    command
        .arg("up")
        .arg("--data")
        .arg(directory.join("data"))
        .args(["--s3", address, "--json"])
        .args(extra_args)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log.map_err(Error::io("the log file"))?);
    let spawned = command.spawn();
    spawned.map_err(Error::io(command.get_program().to_string_lossy()))
}

/// Sends SIGTERM to a process that is still running.
pub(crate) fn signal_to_stop(child: &mut Child) {
    if matches!(child.try_wait(), Ok(None)) {
        let _ = kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM);
    }
}

/// Sends SIGTERM, waits, and kills the process after the timeout. Returns whether it exited before
/// the timeout.
pub(crate) fn terminate(child: &mut Child) -> bool {
    signal_to_stop(child);
    let deadline = Instant::now() + TIMEOUT;
    let stopped = loop {
        match child.try_wait() {
            Ok(Some(_)) => break true,
            Ok(None) if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(None) | Err(_) => break false,
        }
    };
    if !stopped {
        let _ = child.kill();
        let _ = child.wait();
    }
    stopped
}

/// An unused port on loopback; `up` does not choose one itself.
pub(crate) fn free_address() -> Result<String, Error> {
    let listener = TcpListener::bind("127.0.0.1:0").map_err(Error::io("a free port"))?;
    let address = listener.local_addr().map_err(Error::io("a free port"))?;
    Ok(address.to_string())
}

/// Waits for the first line of the child's output.
pub(crate) fn first_line(child: &mut Child) -> Result<String, Error> {
    let Some(output) = child.stdout.take() else {
        return Err(Error::Node("the node has no standard output".to_owned()));
    };
    let (sender, receiver) = mpsc::channel();
    // The thread keeps the pipe open until the node ends, because the node's writes to a closed
    // pipe would fail.
    std::thread::spawn(move || {
        let mut lines = BufReader::new(output).lines();
        let _ = sender.send(lines.next());
        lines.for_each(drop);
    });
    match receiver.recv_timeout(TIMEOUT) {
        Ok(Some(Ok(line))) => Ok(line),
        Ok(_) => Err(Error::Node(
            "the node exited before it was ready".to_owned(),
        )),
        Err(_) => Err(Error::Node("timed out waiting for the node".to_owned())),
    }
}

/// Parses the ready line:
/// `{"ready":true,"s3":"http://…","access_key":"…","secret_key":"…","region":"…"}`
pub(crate) fn parse_ready(line: &str) -> Result<Target, Error> {
    let malformed = || Error::Node(format!("malformed ready line: {line}"));
    let value: Value = serde_json::from_str(line).map_err(|_| malformed())?;
    let text = |name: &str| {
        value
            .get(name)
            .and_then(Value::as_str)
            .map(str::to_owned)
            .ok_or_else(malformed)
    };
    if value.get("ready") != Some(&Value::Bool(true)) {
        return Err(malformed());
    }
    let url = text("s3")?;
    let address = url
        .strip_prefix("http://")
        .ok_or_else(malformed)?
        .trim_end_matches('/')
        .to_owned();
    Ok(Target {
        address,
        access_key: text("access_key")?,
        secret_key: text("secret_key")?,
        region: text("region")?,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    #[test]
    fn the_ready_line_is_parsed() {
        let line = r#"{"ready":true,"s3":"http://127.0.0.1:3900","access_key":"a","secret_key":"s","region":"r"}"#;
        let target = parse_ready(line).unwrap();
        assert_eq!(
            (target.address.as_str(), target.region.as_str()),
            ("127.0.0.1:3900", "r")
        );
        for invalid in [
            "",
            "{}",
            "ready",
            &line.replace("true", "false"),
            &line.replace("http:", "https:"),
        ] {
            assert!(parse_ready(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_program_that_exits_at_once_is_reported() {
        let data = std::env::temp_dir().join(format!("benches-test-{}", std::process::id()));
        let arguments = format!("benches --binary /bin/false --data {}", data.display());
        let options = clap::Parser::parse_from(arguments.split(' '));
        assert!(matches!(
            Node::start_or_attach(&options),
            Err(Error::Node(_))
        ));
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
        fs::remove_dir(&data).unwrap();
    }
}
