//! Commands that manage guests for an administrator who has no shell. Init runs the
//! command line on that person's behalf. That process can take minutes and outlives the ssh
//! connection, so its output goes to a file.

use crate::Config;
use machine::boot::RESOLV_CONF;
use node_config::{NameServer, Platform};
use protocol::inspect::{InspectAnswer, JobReport, TEXT_BYTES_MAX};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The `argv[0]` that restricts the program to these commands. The first argument is the data
/// directory.
pub const ROLE: &str = "server-command";
/// The file in the data directory that the operator has sent for `install` or `run`.
pub const UPLOAD: &str = "server.upload";
/// The last line of output when a command has succeeded.
pub const SUCCEEDED: &str = "Done.";
/// The environment variable that passes the `authorities` of node.toml.
pub const AUTHORITIES: &str = "TROUSSEAU_AUTHORITIES";
/// The `argv[0]` of the process that installs the cluster's replicated applications on this node.
/// Its argument is the data directory.
pub const SYNC_ROLE: &str = "sync-apps";

/// The environment variable with the path of the file that receives the result in JSON.
pub const RESULT_FILE: &str = "TROUSSEAU_RESULT";
/// The largest result, which must fit in one message together with the output.
const RESULT_BYTES_MAX: usize = 56 * 1024;

/// A kind of job. Only one job of each kind runs at a time.
#[derive(Clone, Copy)]
pub(crate) struct Job {
    role: &'static str,
    /// Its output file, locked while it runs.
    output: &'static str,
}

pub(crate) const COMMAND: Job = Job {
    role: ROLE,
    output: "server.output",
};
/// `apps`, which must work while another command runs.
pub(crate) const LIST: Job = Job {
    role: ROLE,
    output: "apps.output",
};
pub(crate) const SYNC: Job = Job {
    role: SYNC_ROLE,
    output: "sync.output",
};

impl Job {
    fn result_file(self, data: &Path) -> PathBuf {
        data.join(self.output).with_extension("json")
    }
}

/// Starts [`LIST`], unless it is running.
pub(crate) fn start_listing(config: &Config) -> io::Result<InspectAnswer> {
    if !report(LIST, config.data.path()).is_ok_and(|report| report.is_running) {
        start(LIST, vec!["apps".into()], config)?;
    }
    Ok(InspectAnswer::Done)
}

pub(crate) fn start(job: Job, arguments: Vec<String>, config: &Config) -> io::Result<()> {
    let (data, node) = (config.data.path(), &config.node);
    let output = File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(data.join(job.output))?;
    output
        .try_lock()
        .map_err(|_| io::Error::other("another command is still running; see `server result`"))?;
    output.set_len(0)?;
    let _ = std::fs::remove_file(job.result_file(data));
    if config.platform == Platform::Appliance {
        let line = |one: &NameServer| format!("nameserver {}\n", one.0.ip());
        // On a full disk, `uninstall` must still work.
        let _ = std::fs::write(
            RESOLV_CONF,
            String::from_iter(node.nameservers.iter().map(line)),
        );
    }
    // Init reaps the process like any orphan.
    Command::new("/proc/self/exe")
        .arg0(job.role)
        .arg(data)
        .args(arguments)
        .envs(
            node.authorities
                .iter()
                .map(|all| (AUTHORITIES, all.as_str())),
        )
        .env(RESULT_FILE, job.result_file(data))
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()?;
    Ok(())
}

/// The answer to `SyncResult`. [`SYNC`] has no result in JSON, so its caller needs no [`JobReport`].
pub(crate) fn sync_result(data: &Path) -> io::Result<InspectAnswer> {
    let report = report(SYNC, data)?;
    Ok(match report.is_running {
        true => InspectAnswer::Done,
        false => InspectAnswer::Logs(report.output),
    })
}

/// The state of a job that runs or has succeeded. The error of a failed one has its output.
pub(crate) fn report(job: Job, data: &Path) -> io::Result<JobReport> {
    let mut output = File::open(data.join(job.output))
        .map_err(|_| io::Error::other("no command has run yet"))?;
    let is_running = output.try_lock().is_err();
    // Lossy conversion can expand each invalid byte to three bytes.
    let start = output
        .metadata()?
        .len()
        .saturating_sub(TEXT_BYTES_MAX as u64 / 3);
    let mut end = Vec::new();
    output.seek(SeekFrom::Start(start))?;
    // A running job can append faster than this reads.
    let mut tail = output.take(TEXT_BYTES_MAX as u64 / 3);
    tail.read_to_end(&mut end)?;
    let text = String::from_utf8_lossy(&end);
    if !is_running && text.lines().last() != Some(SUCCEEDED) {
        return Err(io::Error::other(format!(
            "the command failed or was interrupted:\n{text}"
        )));
    }
    let result = std::fs::read_to_string(job.result_file(data)).ok();
    let result = result.filter(|json| !is_running && json.len() <= RESULT_BYTES_MAX);
    Ok(JobReport {
        is_running,
        output: text.lines().map(str::to_owned).collect(),
        result: result.unwrap_or_default(),
    })
}
