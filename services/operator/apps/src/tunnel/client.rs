//! The command line's end of a command in a tunnel. It sends copies of files in place of descriptors.

use crate::command_line::{Step, is_named, show};
use crate::host::{Host, OwnFiles, Request};
use crate::session::{Call, Reply};
use app_commands::{ApplicationCommand, Command};
use console::report::format_bytes;
use file_trees::Owners;
use node_client::context;
use node_client::output::{self, Output};
use node_client::progress::ProgressLine;
use ssh_tunnel::{Stream, Target};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// In the context's directory: the sources that `app install` has sent, one path per line.
const SOURCES_FILE: &str = "sources";
/// The interval between progress lines without a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The files that `app update` may send again. The node's own list could name any file here.
pub(crate) fn sent_sources(data: &Path) -> Vec<String> {
    let text = fs::read_to_string(data.join(SOURCES_FILE)).unwrap_or_default();
    text.lines().map(Into::into).collect()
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
            Step::Finish(result) => return files.receive_export().map(|()| result),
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
        match (request, self.command) {
            (Request::NewDirectory(_), _) if path.exists() => {
                return Err(ErrorKind::AlreadyExists.into());
            }
            (Request::NewDirectory(_), _) => _ = path.parent().map(fs::metadata).transpose()?,
            (Request::File(_), _) if !path.is_file() => {
                return Err(io::Error::other("it is not a regular file"));
            }
            (Request::File(_), Command::Application(ApplicationCommand::Install(_))) => {
                let name = path.display().to_string();
                if !sent_sources(self.host.data).contains(&name) {
                    let list = self.host.data.join(SOURCES_FILE);
                    let file = fs::File::options().create(true).append(true).open(list);
                    // A context can be read-only. `app update` then uses the installed copy.
                    let _ = file.and_then(|mut file| file.write_all((name + "\n").as_bytes()));
                }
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
        let received =
            file_trees::stream::decode(Transfer::new(self.stream, "Receiving", path), path, owners);
        received
            .map_err(|error| io::Error::other(format!("{} is incomplete: {error}", path.display())))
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
