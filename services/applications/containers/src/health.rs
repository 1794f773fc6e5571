//! Runs the health check of a container, with the defaults of a Dockerfile's `HEALTHCHECK`.

use crate::child::Child;
use crate::launch::Exec;
use container_spec::HealthCheck;
use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const INTERVAL_MS: u64 = 30_000;
const TIMEOUT_MS: u64 = 30_000;
const RETRIES: u32 = 3;
/// The check interval used until the first success, so that dependents do not wait for a whole
/// interval.
const START_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The maximum amount of a failed check's output that is shown.
const OUTPUT_BYTES_MAX: usize = 512;

/// Whether the health check has a command.
pub(crate) fn is_enabled(check: &HealthCheck) -> bool {
    check
        .command
        .as_ref()
        .is_some_and(|command_line| !command_line.is_empty())
}

/// Calls `report` whenever the container is found healthy, or unhealthy (with the reason).
pub(crate) async fn watch(
    name: &str,
    check: &HealthCheck,
    container: &Child,
    report: impl Fn(Result<(), String>),
) -> ! {
    if !is_enabled(check) {
        std::future::pending::<!>().await;
    }
    // Clamps durations, because an image can specify arbitrary values.
    let time = |ms: Option<u64>, default| {
        Duration::from_millis(ms.unwrap_or(default).min(u32::MAX.into()))
    };
    let interval = time(check.interval_ms, INTERVAL_MS).max(INTERVAL_MIN);
    let retries = check.retries.unwrap_or(RETRIES).min(u16::MAX.into());
    // The time by which checks at the normal interval would have used up all retries.
    let deadline = Instant::now() + time(check.start_period_ms, 0) + interval * retries;
    let (mut was_healthy, mut failures) = (false, 0);
    loop {
        sleep(if was_healthy || Instant::now() > deadline {
            interval
        } else {
            interval.min(START_INTERVAL)
        })
        .await;
        let exec = Exec {
            container: name.into(),
            command: check.command.clone().unwrap_or_default(),
            ..Exec::default()
        };
        let pauses = crate::pause::count();
        match run(container, exec, time(check.timeout_ms, TIMEOUT_MS)).await {
            Ok(()) => {
                (was_healthy, failures) = (true, 0);
                report(Ok(()));
            }
            Err(_) if pauses != crate::pause::count() => {}
            Err(why) => {
                failures += 1;
                if failures >= retries && (was_healthy || Instant::now() > deadline) {
                    report(Err(why.to_string()));
                }
            }
        }
    }
}

async fn run(container: &Child, exec: Exec, limit: Duration) -> io::Result<()> {
    // A memfd needs no reader, whereas a full pipe would block the check.
    let output = rustix::fs::memfd_create("health-check", rustix::fs::MemfdFlags::CLOEXEC)?;
    let stdio = [
        File::open("/dev/null")?.into(),
        output.try_clone()?,
        output.try_clone()?,
    ];
    let check = container.exec(exec, stdio).await?;
    let Ok(status) = timeout(limit, check.wait()).await else {
        check.kill();
        return Err(io::Error::other("its health check timed out"));
    };
    if status == 0 {
        return Ok(());
    }
    let (mut output, mut text) = (File::from(output), Vec::new());
    io::Seek::rewind(&mut output)?;
    output
        .take(OUTPUT_BYTES_MAX as u64)
        .read_to_end(&mut text)?;
    let text = String::from_utf8_lossy(&text);
    Err(io::Error::other(format!(
        "its health check exited with status {status}: {}",
        text.trim()
    )))
}
