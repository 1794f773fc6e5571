//! `trousseau install`, `withdraw` and `uninstall`: unmodified servers, on a running node.

use crate::kept_services::KeptServices;
use crate::own_services::{Done, runs, told};
use crate::running_node::{self, Rows, ask, await_ready};
use crate::{extra_services, output, up};
use serde_json::{Value, json};
use servers::{Change, HELP, Installed, Options, Server, State};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

/// The name under which this program runs [`unpack`].
pub(crate) const UNPACK: &str = "unpack-server";

/// A running node whose servers this process may change.
struct Node<'a> {
    data: &'a Path,
    change: Change<'a>,
    servers: Vec<Server>,
}

/// Runs the command. Returns its exit status and its text.
pub(crate) fn command(data: &Path, words: &[&str], json: bool) -> (u8, String) {
    let node = Rows::of_node(data).and_then(|_| {
        Ok(Node {
            data,
            change: Installed(data).change()?,
            servers: Installed(data).all()?,
        })
    });
    let done = match (node, words) {
        (Err(why), _) => Err(why),
        (Ok(node), ["install", words @ ..]) => match Options::parse(words, &node.servers) {
            Ok(options) => node.install(options),
            Err(why) => return (2, format!("trousseau: {why}\n{HELP}")),
        },
        (Ok(node), ["withdraw", name, right @ ..]) if !right.is_empty() => {
            node.withdraw(name, right)
        }
        (Ok(node), ["uninstall", name]) => node.uninstall(name),
        _ => return (2, format!("trousseau: usage:\n{HELP}")),
    };
    told(done, json)
}

impl Node<'_> {
    fn install(
        &self,
        Options {
            files,
            mut server,
            is_confirmed,
        }: Options,
    ) -> Result<Done, String> {
        let former = self.servers.iter().find(|one| one.name == server.name);
        for bucket in &server.buckets {
            ask(self.data, &["bucket", "info", bucket])
                .map_err(|why| format!("--bucket {bucket}: {why}"))?;
        }
        if let Some(address) = server.listen
            && former.is_none_or(|former| former.listen.map(|at| at.port()) != Some(address.port()))
        {
            bus::listener(address).map_err(|errno| format!("--listen {address}: {errno}"))?;
        }
        let data = self.change.data(&server);
        if former.is_none() && data.exists() {
            return Err(format!(
                "{} belongs to no installed server: move or remove it first",
                data.display()
            ));
        }
        eprint!("{}", server.rights());
        if !is_confirmed && !confirms() {
            return Err("nothing is installed; --yes skips the question".into());
        }
        // From here on, Ctrl-C would leave the former version stopped.
        let _signals = up::catch_signals();
        self.change.discard(&server)?; // of an installation that was interrupted
        server.key = None;
        let tried = self.try_version(&files, &mut server, former);
        if let Err(why) = tried.and_then(|()| self.commit(&server)) {
            self.undo(&server)?;
            return Err(format!("{why}\nNothing has changed."));
        }
        await_ready(self.data, &self.restart()?, &server.name)?;
        if let Some(former) = former {
            self.delete_key(former)?;
            self.change.discard(former)?;
        }
        Ok(runs(&server.name, server.listen))
    }

    /// Runs a new version without clients, on a copy of the data, until its port answers.
    fn try_version(
        &self,
        files: &[PathBuf],
        server: &mut Server,
        former: Option<&Server>,
    ) -> Result<(), String> {
        self.make_key(server)?;
        *server = unpack_in_child(files, &self.change.tree(server), server)?;
        let others = self
            .servers
            .iter()
            .filter(|other| other.name != server.name);
        let mut services =
            extra_services::of_servers(&others.chain([&*server]).cloned().collect::<Vec<_>>())?;
        services.extend(
            KeptServices::of(self.data)
                .read()
                .0
                .into_iter()
                .filter(|one| one.program.is_some()),
        );
        extra_services::check_sizes(&services)?;
        extra_services::together(&services).map_err(|error| error.to_string())?;
        if let Some(former) = former {
            self.change
                .propose(Some(&former.in_state(State::Stopped)))?;
            self.restart()?;
            self.change.copy_data(former, server)?;
        }
        self.change
            .propose(Some(&server.in_state(State::OnTrial)))?;
        await_ready(self.data, &self.restart()?, &server.name)
    }

    /// Returns to the committed version. The new one is removed first, because it may fill the disk.
    fn undo(&self, server: &Server) -> Result<(), String> {
        let _ = self.change.discard(server);
        if Installed(self.data).all()? != self.servers {
            self.change.propose(None)?;
            self.restart()?;
        }
        self.delete_key(server).and(self.change.discard(server))
    }

    fn withdraw(&self, name: &str, right: &[&str]) -> Result<Done, String> {
        let mut server = self.find(name)?;
        let had_it = match right {
            ["--listen"] => server.listen.take().is_some(),
            ["--internet"] => std::mem::take(&mut server.internet),
            ["--use", other] => server.uses.remove(*other),
            ["--bucket", bucket] => server.buckets.remove(*bucket),
            _ => false,
        };
        if !had_it {
            return Err(format!(
                "`{}` is not one of its rights. {}",
                right.join(" "),
                server.rights()
            ));
        }
        self.commit(&server)?;
        self.restart()?;
        if let (["--bucket", bucket], Some((key, _))) = (right, &server.key) {
            ask(
                self.data,
                &["key", "deny", key, "--bucket", bucket, "--read", "--write"],
            )?;
        }
        Ok((server.rights(), json!({"name": name, "withdrawn": right})))
    }

    fn uninstall(&self, name: &str) -> Result<Done, String> {
        let server = self.find(name)?;
        if let Some(Server { name: client, .. }) =
            self.servers.iter().find(|other| other.uses.contains(name))
        {
            return Err(format!(
                "{client} uses {name}: first `trousseau withdraw {client} --use {name}`"
            ));
        }
        self.commit(&server.clone().uninstalled())?;
        self.restart()?;
        self.change
            .remove_tree(&server)
            .and(self.delete_key(&server))?;
        let data = self.change.data(&server).display().to_string();
        Ok((
            format!("{name} is removed; its data stays in {data}\n"),
            json!({"name": name, "data": data}),
        ))
    }

    fn find(&self, name: &str) -> Result<Server, String> {
        let found = self
            .servers
            .iter()
            .find(|one| one.name == name && one.state == State::Serves);
        found.cloned().ok_or(format!(
            "no server {name:?} is installed; see `trousseau services`"
        ))
    }

    /// The audit log gets the rights, because the command can contain passwords.
    fn commit(&self, server: &Server) -> Result<(), String> {
        let Server {
            name,
            version,
            state,
            listen,
            uses,
            buckets,
            internet,
            ..
        } = server;
        let rights =
            json!({"listen": listen, "uses": uses, "buckets": buckets, "internet": internet});
        ask(
            self.data,
            &[
                "note",
                "server",
                name,
                &format!("{version} {state:?}"),
                &rights.to_string(),
            ],
        )?;
        self.change.commit(server)
    }

    fn restart(&self) -> Result<Rows, String> {
        running_node::restart(self.data, &Rows::of_node(self.data)?)
    }

    /// Each version has a key of its own, so a failed update leaves no right behind.
    fn make_key(&self, server: &mut Server) -> Result<(), String> {
        if server.buckets.is_empty() {
            return Ok(());
        }
        let made = ask(
            self.data,
            &[
                "key",
                "create",
                &format!("server-{}-{}", server.name, runtime::unix_ms()),
            ],
        )?;
        let text = |field| made.get(field).and_then(Value::as_str).unwrap_or_default();
        server.key = Some((text("access_key").into(), text("secret_key").into()));
        for bucket in &server.buckets {
            ask(
                self.data,
                &[
                    "key",
                    "allow",
                    text("access_key"),
                    "--bucket",
                    bucket,
                    "--read",
                    "--write",
                ],
            )?;
        }
        Ok(())
    }

    fn delete_key(&self, server: &Server) -> Result<(), String> {
        server
            .key
            .iter()
            .try_for_each(|(key, _)| ask(self.data, &["key", "delete", key]).map(drop))
    }
}

fn confirms() -> bool {
    eprint!("Install it? [y/N] ");
    let answer = std::io::stdin()
        .lines()
        .next()
        .and_then(Result::ok)
        .unwrap_or_default();
    matches!(&*answer.trim().to_ascii_lowercase(), "y" | "yes")
}

/// In a process of its own, because unpacking changes the root.
fn unpack_in_child(files: &[PathBuf], tree: &Path, server: &Server) -> Result<Server, String> {
    let run = || -> std::io::Result<Result<Server, String>> {
        let mut child = Command::new("/proc/self/exe")
            .arg0(UNPACK)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        if let Some(input) = child.stdin.take() {
            serde_json::to_writer(input, &(files, tree, server))?;
        }
        Ok(serde_json::from_slice(&child.wait_with_output()?.stdout)?)
    };
    run().map_err(|error| format!("unpacking has ended early: {error}"))?
}

/// The other side of [`unpack_in_child`].
pub(crate) fn unpack() -> ExitCode {
    let asked = serde_json::from_reader(std::io::stdin()).map_err(|error| error.to_string());
    let done = asked.and_then(|(files, tree, server): (Vec<PathBuf>, PathBuf, _)| {
        servers::unpack(&files, &tree, server)
    });
    output::print(&json!(done).to_string())
}
