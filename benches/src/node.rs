//! The measured node: started for this run, or already running.

use crate::error::Error;
use crate::load::Server;
use crate::options::{Mode, Options, Subject};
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

/// The longest time from start to the ready line, and from SIGTERM to the exit.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The host name of the site of `--visitors`.
pub(crate) const SITE: &str = "visited.web.localhost";

/// The server's address and the credentials.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// `127.0.0.1:3900`
    pub(crate) address: String,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
    pub(crate) region: String,
}

/// A node and what must be cleaned up after it.
pub(crate) struct Node {
    target: Target,
    root_pid: Option<i32>,
    started: Option<Started>,
}

struct Started {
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
        match &options.subject {
            Subject::Binary(binary) => Node::start(options, binary.clone()),
            Subject::Running {
                address,
                access_key,
                secret_key,
                pid,
            } => Ok(Node {
                target: Target {
                    address: address.clone(),
                    access_key: access_key.clone(),
                    secret_key: secret_key.clone(),
                    region: options.region.clone(),
                },
                root_pid: *pid,
                started: None,
            }),
        }
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The node's first process, if known.
    pub(crate) fn root_pid(&self) -> Option<i32> {
        self.root_pid
    }

    pub(crate) fn server(&self) -> Server<'_> {
        (&self.target, self.root_pid)
    }

    /// The address of web sites; only with `--visitors` and `--functions`.
    pub(crate) fn web(&self) -> Option<&str> {
        self.started.as_ref()?.web.as_deref()
    }

    /// The address with TLS, and the certificate of the site [`SITE`]; only with `--tls`.
    pub(crate) fn https(&self) -> Option<&(String, Certificate)> {
        self.started.as_ref()?.https.as_ref()
    }

    /// Runs a command of the operator, and returns its output.
    pub(crate) fn command(&self, words: &[&str]) -> Result<String, Error> {
        let started = self
            .started
            .as_ref()
            .ok_or(Error::Node("it was not started by us".into()))?;
        let done = Command::new(&started.binary)
            .arg("--data")
            .args(self.data().map(|data| {
                Some(data.join("n1"))
                    .filter(|first| first.exists())
                    .unwrap_or(data)
            }))
            .args(words)
            .output();
        let done = done.map_err(Error::io(words.join(" ")))?;
        match done.status.success() {
            true => Ok(String::from_utf8_lossy(&done.stdout).into()),
            false => Err(Error::Node(format!(
                "{}{}",
                String::from_utf8_lossy(&done.stderr),
                self.log_end()
            ))),
        }
    }

    fn start(options: &Options, binary: PathBuf) -> Result<Node, Error> {
        let address = free_address()?;
        let port = address.rsplit(':').next().unwrap_or_default();
        let name = format!("trousseau-bench-{}-{port}", std::process::id());
        let directory = options.data.join(name);
        let shown = directory.display().to_string();
        fs::create_dir_all(&directory).map_err(Error::io(shown))?;
        let web = match options.mode {
            Mode::Visitors(_) | Mode::Functions(_) => Some(free_address()?),
            _ => None,
        };
        let https = match options.tls {
            true => Some((free_address()?, Certificate::make(SITE, &directory)?)),
            false => None,
        };
        let cluster = match options.mode {
            Mode::Functions(nodes @ 2..) => Some(format!("--nodes={nodes}")),
            _ => None,
        };
        let mut child = spawn(
            Command::new(&binary),
            &directory,
            &address,
            words_for(web.as_deref(), https.as_ref())
                .into_iter()
                .chain(cluster.as_deref()),
        )?;
        let root_pid = i32::try_from(child.id()).ok();
        let line = first_line(&mut child);
        let node = |target| Node {
            target,
            root_pid,
            started: Some(Started {
                child,
                binary,
                web,
                https,
                directory,
            }),
        };
        let unknown = Target {
            address: String::new(),
            access_key: String::new(),
            secret_key: String::new(),
            region: String::new(),
        };
        match line.and_then(|line| parse_ready(&line)) {
            Ok(target) => Ok(node(target)),
            Err(error) => {
                // Stops the node and reports the end of its log, which says more than the error.
                let mut node = node(unknown);
                let log = node.log_end();
                let _ = node.stop();
                Err(Error::Node(format!("{error}\nthe end of its log:\n{log}")))
            }
        }
    }

    /// The last lines of the node's log.
    fn log_end(&self) -> String {
        let Some(started) = &self.started else {
            return String::new();
        };
        log_end(&started.directory)
    }

    /// The data directory of a node that was started for this run.
    pub(crate) fn data(&self) -> Option<PathBuf> {
        let started = self.started.as_ref()?;
        Some(started.directory.join("data"))
    }

    /// Stops the node and starts it again on the same data. Returns the time from its start to its
    /// ready line.
    pub(crate) fn restart(&mut self) -> Result<Duration, Error> {
        let Some(mut started) = self.started.take() else {
            return Err(Error::Node("it was not started by us".to_owned()));
        };
        let stopped = end(&mut started.child);
        let begin = Instant::now();
        let begun = spawn(
            Command::new(&started.binary),
            &started.directory,
            &self.target.address,
            words_for(started.web.as_deref(), started.https.as_ref()),
        );
        let begun = begun.map(|child| started.child = child);
        self.root_pid = i32::try_from(started.child.id()).ok();
        let line = begun.and_then(|()| first_line(&mut started.child));
        let elapsed = begin.elapsed();
        self.started = Some(started);
        parse_ready(&line?)?;
        match stopped {
            true => Ok(elapsed),
            false => Err(Error::Node("it did not stop on SIGTERM".to_owned())),
        }
    }

    /// Stops a node that was started for this run and deletes its data; leaves a running server
    /// alone.
    pub(crate) fn stop(&mut self) -> Result<(), Error> {
        let Some(mut started) = self.started.take() else {
            return Ok(());
        };
        let stopped = end(&mut started.child);
        let shown = started.directory.display().to_string();
        fs::remove_dir_all(&started.directory).map_err(Error::io(shown))?;
        if stopped {
            Ok(())
        } else {
            Err(Error::Node("it did not stop on SIGTERM".to_owned()))
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// The last lines of the log of a node that was started on `directory`.
pub(crate) fn log_end(directory: &Path) -> String {
    let log = fs::read_to_string(directory.join("log")).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    lines
        .get(lines.len().saturating_sub(20)..)
        .unwrap_or_default()
        .join("\n")
}

/// The options of `up` for web sites.
fn words_for<'a>(web: Option<&'a str>, https: Option<&'a (String, Certificate)>) -> Vec<&'a str> {
    let mut words = web.map_or(Vec::new(), |web| vec!["--web", web]);
    if let Some((address, Certificate { chain, key, .. })) = https {
        words.extend(["--https", address]);
        for file in [chain, key] {
            words.extend(["--certificate", file.to_str().unwrap_or_default()]);
        }
    }
    words
}

/// Starts a node on `directory`. `command` is the program without arguments; `more` are the
/// arguments in addition to the data directory and the S3 address. The log is written to
/// `directory`, too.
pub(crate) fn spawn<'a>(
    mut command: Command,
    directory: &Path,
    address: &str,
    more: impl IntoIterator<Item = &'a str>,
) -> Result<Child, Error> {
    let log = directory.join("log");
    let log = File::options().create(true).append(true).open(log);
    command
        .arg("up")
        .arg("--data")
        .arg(directory.join("data"))
        .args(["--s3", address, "--json"])
        .args(more)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log.map_err(Error::io("the log file"))?);
    let begun = command.spawn();
    begun.map_err(Error::io(command.get_program().to_string_lossy()))
}

/// Sends SIGTERM, waits, and kills the process after the timeout. Returns whether it exited before
/// the timeout.
pub(crate) fn end(child: &mut Child) -> bool {
    if let Ok(pid) = i32::try_from(child.id()) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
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
        return Err(Error::Node("it has no standard output".to_owned()));
    };
    let (sender, receiver) = mpsc::channel();
    // The thread keeps the pipe open until the node ends, because writing to a closed one would
    // fail.
    std::thread::spawn(move || {
        let mut lines = BufReader::new(output).lines();
        let _ = sender.send(lines.next());
        lines.for_each(drop);
    });
    match receiver.recv_timeout(TIMEOUT) {
        Ok(Some(Ok(line))) => Ok(line),
        Ok(_) => Err(Error::Node("it ended before it was ready".to_owned())),
        Err(_) => Err(Error::Node("it was not ready in time".to_owned())),
    }
}

/// `{"ready":true,"s3":"http://…","access_key":"…","secret_key":"…","region":"…"}`
pub(crate) fn parse_ready(line: &str) -> Result<Target, Error> {
    let broken = || Error::Node(format!("its ready line is malformed: {line}"));
    let value: Value = serde_json::from_str(line).map_err(|_| broken())?;
    let text = |name: &str| {
        value
            .get(name)
            .and_then(Value::as_str)
            .map(str::to_owned)
            .ok_or_else(broken)
    };
    if value.get("ready") != Some(&Value::Bool(true)) {
        return Err(broken());
    }
    let url = text("s3")?;
    let address = url
        .strip_prefix("http://")
        .ok_or_else(broken)?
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
        for wrong in [
            "",
            "{}",
            "ready",
            &line.replace("true", "false"),
            &line.replace("http:", "https:"),
        ] {
            assert!(parse_ready(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_program_that_exits_at_once_is_reported() {
        let data = std::env::temp_dir().join(format!("benches-test-{}", std::process::id()));
        let arguments = format!("--binary /bin/false --data {}", data.display());
        let options = Options::parse(arguments.split(' ').map(str::to_owned))
            .unwrap()
            .unwrap();
        assert!(matches!(
            Node::start_or_attach(&options),
            Err(Error::Node(_))
        ));
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
        fs::remove_dir(&data).unwrap();
    }
}
