//! Writes back what an application has not synced, so that the next snapshot of its replicated
//! volume includes it. SQLite, for example, commits by deleting its journal, without a sync.

use crate::installer::replicated::mounted_volume;
use crate::progress::warn;
use crate::running_application::{call, installed};
use crate::{Error, Result};
use containers::requests::Request;
use node_client::running_node::{ServiceList, field};
use protocol::inspect::ELSEWHERE;
use servers::Server;
use std::fs::File;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Longer than a proxy tries to connect, so that its reason is reported.
const TIMEOUT: Duration = Duration::from_secs(45);
/// How many volumes are flushed at a time.
const THREADS_MAX: usize = 16;

/// Flushes the volumes of these applications. One that fails or hangs causes only a warning,
/// because a backup of the store matters most when a node is in trouble. Returns whether all were
/// flushed.
pub(crate) fn flush_all(data: &Path, names: &[String]) -> Result<bool> {
    let mut is_complete = true;
    let mut servers = installed(data)?;
    servers.retain(|server| names.contains(&server.name));
    for servers in servers.chunks(THREADS_MAX) {
        let measured = Arc::new(ServiceList::measure(data));
        let start = |server: &Server| {
            let (data, server, measured) = (data.to_owned(), server.clone(), measured.clone());
            let (sender, result) = mpsc::channel();
            std::thread::spawn(move || {
                sender.send(match &*measured {
                    Ok(measured) => flush(&data, measured, &server).map_err(|why| why.to_string()),
                    Err(why) => Err(why.clone()),
                })
            });
            result
        };
        let (results, begin) = (Vec::from_iter(servers.iter().map(start)), Instant::now());
        for (server, result) in servers.iter().zip(results) {
            let result = result.recv_timeout(TIMEOUT.saturating_sub(begin.elapsed()));
            if let Err(why) = result.unwrap_or(Err("the flush of its volume has timed out".into()))
            {
                warn_unflushed(server, &why);
                is_complete = false;
            }
        }
    }
    Ok(is_complete)
}

/// Flushes the volume of an application, wherever it runs.
pub(crate) fn flush(data: &Path, measured: &ServiceList, server: &Server) -> Result<()> {
    let name = &server.name;
    if let Some(path) = mounted_volume(measured, server) {
        let flushed = File::open(path).and_then(|mount| Ok(rustix::fs::syncfs(mount)?));
        flushed.map_err(|error| Error::Flush(name.into(), error))?;
    } else if !server.run_state.is_stopped {
        match measured.get(name).map_or("", |row| field(row, "state")) {
            "ready" => return Err("this process cannot open its volume".to_owned().into()),
            state if state.starts_with(ELSEWHERE) => {
                call(data, name, &Request::Flush, &[], Some(TIMEOUT))?;
            }
            _ => {}
        }
    }
    wait_for_write_lag(server);
    Ok(())
}

/// With `--write-lag`, a flush returns before its writes are stored.
pub(crate) fn wait_for_write_lag(server: &Server) {
    let lag_ms = server.volume.and_then(|volume| volume.lag_ms);
    std::thread::sleep(Duration::from_millis(lag_ms.unwrap_or(0).into()));
}

pub(crate) fn warn_unflushed(Server { name, .. }: &Server, why: &str) {
    warn(&format!(
        "this backup may lack what {name} has written recently without a sync: {why}"
    ));
}
