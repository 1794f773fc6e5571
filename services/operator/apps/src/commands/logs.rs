//! `app logs`. Containers have a [stored log](containers::log). A single program has only its lines
//! in the log of its node.

use crate::progress::warn;
use crate::running_application::{call, choose_container, find};
use crate::{Error, Result};
use app_commands::LogsOptions;
use console::report::printable;
use containers::log::{Line, Query};
use containers::requests::Request;
use node_client::output::Output;
use node_client::running_node::{ServiceList, field, query};
use protocol::inspect::{ELSEWHERE, LIST_MAX};
use s3_wire::dates::iso8601;
use serde_json::json;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(45);
/// Short, because a failed update is taken back only afterwards.
const TAIL_TIMEOUT: Duration = Duration::from_secs(2);
const TAIL_LINES: usize = 5;
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The last lines of an application, as far as they fit into `bytes_max` of JSON.
pub fn read_log(data: &Path, options: &LogsOptions, bytes_max: usize) -> Result<Output> {
    let (name, mut lines) = (&options.name, Vec::new());
    match stored_query(data, options)? {
        Some(mut query) => each_line(data, name, &mut query, READ_TIMEOUT, &mut |line| {
            lines.push(line);
            true
        })?,
        None => {
            let count = LIST_MAX.min(options.lines as usize).to_string();
            lines = serde_json::from_value(query(data, &["logs", name, "--lines", &count])?)?;
        }
    }
    let mut bytes = 0;
    let is_beyond_limit = |line: &String| {
        bytes += json!(line).to_string().len();
        bytes > bytes_max
    };
    if let Some(at) = lines.iter().rposition(is_beyond_limit) {
        lines.drain(..=at);
        warn("earlier lines are left out; the command line of a node shows all");
    }
    let text = lines.iter().flat_map(|line| [line, "\n"]).collect();
    Ok((text, lines.into()))
}

/// Prints the stored log and all new lines, also after a restart or a failover, until the standard
/// output is closed. Returns false at once if the application has no stored log.
pub fn follow_log(data: &Path, options: &LogsOptions, is_json: bool) -> Result<bool> {
    let Some(mut query) = stored_query(data, options)? else {
        return Ok(false);
    };
    loop {
        let mut is_open = true;
        let result = each_line(data, &options.name, &mut query, READ_TIMEOUT, &mut |line| {
            let line = if is_json {
                json!(line).to_string()
            } else {
                line
            };
            is_open = writeln!(io::stdout(), "{line}").is_ok();
            is_open
        });
        match result {
            _ if !is_open => return Ok(true),
            Err(error) if !query.follows || matches!(error, Error::NotInstalled(_)) => {
                return Err(error);
            }
            Err(error) => {
                warn(&format!("{error}; trying again"));
                std::thread::sleep(RECONNECT_DELAY);
            }
            Ok(()) => (query.follows, query.count) = (true, usize::MAX),
        }
    }
}

/// The last lines of a container on any node, for the message about its failure.
pub(crate) fn container_tail(data: &Path, name: &str, container: &str) -> Result<String> {
    let mut query = Query {
        container: Some(container.into()),
        after_us: 0,
        count: TAIL_LINES,
        follows: false,
    };
    let mut text = String::new();
    each_line(data, name, &mut query, TAIL_TIMEOUT, &mut |line| {
        text.extend([line.as_str(), "\n"]);
        true
    })?;
    Ok(text)
}

/// `None` if the application's lines are only in the log of this node.
fn stored_query(data: &Path, options: &LogsOptions) -> Result<Option<Query>> {
    let (server, service) = (find(data, &options.name)?, options.service.as_ref());
    let container = service
        .map(|_| choose_container(&server, service))
        .transpose()?;
    if server.container_names().is_some() {
        return Ok(Some(Query {
            container,
            after_us: 0,
            count: options.lines as usize,
            follows: false,
        }));
    }
    let services = ServiceList::fetch(data)?;
    match services
        .get(&server.name)
        .and_then(|row| field(row, "state").strip_prefix(ELSEWHERE))
    {
        Some(node) => Err(Error::Elsewhere(server.name, node.into())),
        None => Ok(None),
    }
}

/// Calls `show` with each selected line while it returns true, and advances `query` past them.
fn each_line(
    data: &Path,
    name: &str,
    query: &mut Query,
    timeout: Duration,
    show: &mut (dyn FnMut(String) -> bool + Send),
) -> Result<()> {
    let (request, timeout) = (
        Request::Log(query.clone()),
        (!query.follows).then_some(timeout),
    );
    let ((input, _), (lines, output)) = (io::pipe()?, io::pipe()?);
    std::thread::scope(move |threads| {
        threads.spawn(move || {
            for stored in BufReader::new(lines).lines().map_while(Result::ok) {
                let Some(Line {
                    at_us,
                    container,
                    text,
                }) = Line::parse(&stored)
                else {
                    continue;
                };
                query.after_us = at_us;
                let source = if container.is_empty() {
                    "syslog"
                } else {
                    container
                };
                if !show(printable(&format!(
                    "{} {source} | {text}",
                    iso8601(at_us / 1_000)
                ))) {
                    break;
                }
            }
        });
        let result = call(
            data,
            name,
            &request,
            &[input.as_fd(), output.as_fd(), output.as_fd()],
            timeout,
        );
        drop(output);
        result.map(drop)
    })
}
