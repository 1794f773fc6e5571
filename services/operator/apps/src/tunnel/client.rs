//! The command line's end of a command in a tunnel. It sends copies of files in place of descriptors.

use crate::command_line::{Step, is_named, show};
use crate::host::{Host, OwnFiles, Request};
use crate::session::{Call, Reply};
use app_commands::{ApplicationCommand, Command, InstallOptions, recipe};
use console::report::format_bytes;
use file_trees::Owners;
use node_client::context;
use node_client::output::{self, Output};
use node_client::progress::ProgressLine;
use node_client::running_node::field;
use ssh_tunnel::{Stream, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// In the context's directory: the sources that `app install` has sent, by application.
const SOURCES_FILE: &str = "sources.json";
/// The interval between progress lines without a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The files that `app update` may send again. The node's own list could name any file here.
pub(crate) fn sent_sources(data: &Path, name: &str) -> Vec<String> {
    read_sources(data).remove(name).unwrap_or_default()
}

fn read_sources(data: &Path) -> BTreeMap<String, Vec<String>> {
    serde_json::from_slice(&fs::read(data.join(SOURCES_FILE)).unwrap_or_default())
        .unwrap_or_default()
}

fn record_sources(data: &Path, name: &str, options: &InstallOptions) -> io::Result<()> {
    let directory = options.recipe.iter().filter(|one| recipe::is_path(one));
    let paths = options
        .sources
        .iter()
        .flat_map(std::path::absolute)
        .filter(|path| path.is_file())
        .chain(directory.flat_map(fs::canonicalize));
    let mut all = read_sources(data);
    all.insert(
        name.into(),
        paths.map(|path| path.display().to_string()).collect(),
    );
    servers::replace(&data.join(SOURCES_FILE), |new| {
        fs::write(new, serde_json::to_vec(&all)?)
    })
}

/// Has the selected context run a command.
pub(crate) fn submit(
    host: &OwnFiles<'_>,
    command: &Command,
) -> io::Result<Result<Output, output::Error>> {
    let stream = &context::open(&Target::Command)?;
    crate::interrupt::watch();
    stream.send(command, &[])?;
    let mut files = Files {
        stream,
        host,
        command,
        sent: BTreeSet::new(),
        export: None,
    };
    loop {
        let call: Call = stream.receive()?.0;
        let needs_reply = call.needs_client();
        match show(call) {
            Step::Reply(reply) if needs_reply => stream.send(&reply, &[])?,
            Step::Reply(_) => {}
            Step::Host(request) => files.answer(request)?,
            Step::Finish(result) => {
                if let (Command::Application(ApplicationCommand::Install(options)), Ok((_, facts))) =
                    (command, &result)
                    && !options.dry_run
                    && (!options.sources.is_empty() || options.recipe.is_some())
                {
                    // A context can be read-only. `app update` then uses the installed copy.
                    let _ = record_sources(host.data, field(facts, "name"), options);
                }
                return files.receive_export().map(|()| result);
            }
        }
    }
}

struct Files<'a> {
    stream: &'a Stream,
    host: &'a OwnFiles<'a>,
    command: &'a Command,
    /// The node keeps each copy until the command ends.
    sent: BTreeSet<PathBuf>,
    /// The directory that the command creates.
    export: Option<PathBuf>,
}

impl Files<'_> {
    fn answer(&mut self, request: Request) -> io::Result<()> {
        let reply = |reply: Reply| self.stream.send(&reply, &[]);
        if !is_named(self.host.data, self.command, &request) {
            return reply(Reply::Declined);
        }
        let path = match self.find(&request) {
            Ok(Some(path)) => path,
            Ok(None) => return reply(Reply::Done),
            Err(error) => return reply(Reply::Failed(error.to_string())),
        };
        reply(Reply::Opened {
            path: path.clone().into(),
            entry: None,
        })?;
        match request {
            Request::NewDirectory(_) => self.export = Some(path),
            _ if self.sent.insert(path.clone()) => self.send(&path)?,
            _ => {}
        }
        Ok(())
    }

    fn find(&self, request: &Request) -> io::Result<Option<PathBuf>> {
        let Some(path) = self.host.request(request.clone())?.map(|found| found.name) else {
            return Ok(None);
        };
        match request {
            Request::NewDirectory(_) => check_new(&path)?,
            Request::File(_) if !path.is_file() => {
                return Err(io::Error::other("it is not a regular file"));
            }
            // The node has chosen it, not the operator.
            Request::ProjectFile { .. } if !self.sent.contains(&path) => {
                output::notice(&format!("Sending {}\n", path.display()))
            }
            _ => {}
        }
        Ok(Some(path))
    }

    fn send(&self, path: &Path) -> io::Result<()> {
        let mut transfer = Transfer::new(self.stream, "Sending", path);
        let sent =
            file_trees::stream::encode(&path.canonicalize()?, Owners::InRange(0), |segment| {
                transfer.stream.write_all(segment)?;
                transfer.advance(segment.len());
                Ok(())
            });
        match sent {
            // The node's last message has the reason.
            Err(_) if self.stream.is_closed() => self.stream.receive::<()>().map(drop),
            sent => sent,
        }
    }

    fn receive_export(&self) -> io::Result<()> {
        let (true, Some(path)) = (self.stream.receive::<bool>()?.0, &self.export) else {
            return Ok(());
        };
        let owners = match rustix::process::geteuid().is_root() {
            true => Owners::InRange(0),
            false => Owners::Ignored,
        };
        check_new(path)?;
        file_trees::stream::decode(Transfer::new(self.stream, "Receiving", path), path, owners)
            .and_then(|()| Ok(rustix::fs::syncfs(fs::File::open(path)?)?))
            .map_err(|error| {
                let _ = file_trees::remove(path);
                io::Error::other(format!("cannot receive {}: {error}", path.display()))
            })
    }
}

/// Fails unless only the last part of `path` is missing.
fn check_new(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(_) => Err(ErrorKind::AlreadyExists.into()),
        Err(_) => path.parent().unwrap_or(path).metadata().map(drop),
    }
}

/// Shows how much of a file or a directory was copied.
struct Transfer<'a> {
    stream: &'a Stream,
    line: ProgressLine,
    label: String,
    done_bytes: u64,
    total_bytes: Option<u64>,
}

impl<'a> Transfer<'a> {
    fn new(stream: &'a Stream, action: &str, path: &Path) -> Self {
        Self {
            stream,
            line: ProgressLine::new(LOG_INTERVAL),
            label: format!(
                "{action} {}",
                path.file_name().unwrap_or_default().display()
            ),
            done_bytes: 0,
            total_bytes: path
                .metadata()
                .ok()
                .filter(fs::Metadata::is_file)
                .map(|file| file.len()),
        }
    }

    fn advance(&mut self, bytes: usize) {
        self.done_bytes += bytes as u64;
        let total = self
            .total_bytes
            .map(|bytes| format!(" of {}", format_bytes(bytes)));
        self.line.show(&format!(
            "{}: {}{}",
            self.label,
            format_bytes(self.done_bytes),
            total.unwrap_or_default()
        ));
    }
}

impl Read for Transfer<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.stream
            .read(bytes)
            .inspect(|count| self.advance(*count))
    }
}
