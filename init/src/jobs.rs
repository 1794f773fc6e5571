//! The jobs that init runs for the system services. It reads neither their tasks nor their results.

use crate::Manifests;
use crate::log::Log;
use jobs::{Grants, Outcome, Process, Request};
use protocol::Channel;
use protocol::channel::{Packet, ReceiveBuffer};
use rustix::net::SendFlags;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use supervision::{Spawner, is_readable};
use system_service::SystemService;

/// A killed job that takes longer to exit hangs in the kernel, and does not delay a stop.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Jobs(Vec<Job>);

struct Job {
    process: Process,
    service: SystemService,
    /// The service gets the outcome here. It is readable once the job is no longer wanted.
    starter: Channel,
    killed: Option<Instant>,
}

impl Jobs {
    /// Starts the job that a [`Request`] of `service` names.
    pub(crate) fn start(
        &mut self,
        service: SystemService,
        packet: Packet,
        manifests: &Manifests,
        spawner: &Spawner,
    ) {
        let mut descriptors = packet.descriptors.into_iter();
        let starter = descriptors.next().map(Channel::from);
        let (Some(starter), Ok(request)) = (starter, postcard::from_bytes(&packet.bytes)) else {
            return;
        };
        match spawn(
            service,
            &request,
            descriptors.as_slice(),
            manifests,
            spawner,
        ) {
            Ok(process) => self.0.push(Job {
                process,
                service,
                starter,
                killed: None,
            }),
            Err(error) => report(&starter, &Some(error.to_string())),
        }
    }

    /// Collects the logs, kills the jobs that are no longer wanted, and reaps.
    pub(crate) fn turn(&mut self, log: &mut Log, buffer: &mut ReceiveBuffer) {
        self.0.retain_mut(|job| {
            if job.killed.is_none() && is_readable(job.starter.as_fd()) {
                job.process.kill();
                job.killed = Some(Instant::now());
            }
            let outcome = job.process.turn(buffer, |name, line| log.line(name, line));
            outcome
                .inspect(|outcome| report(&job.starter, outcome))
                .is_none()
        });
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.0.iter().flat_map(|job| {
            let starter = job.killed.is_none().then(|| job.starter.as_fd());
            job.process.descriptors().chain(starter)
        })
    }

    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.0.iter().filter_map(|job| job.process.pid())
    }

    /// Whether `service` waits for a job.
    pub(crate) fn has_one_for(&self, service: SystemService) -> bool {
        self.0
            .iter()
            .any(|job| job.service == service && job.killed.is_none())
    }

    pub(crate) fn have_exited(&self) -> bool {
        let is_stuck = |job: &Job| job.killed.is_some_and(|at| at.elapsed() > KILL_TIMEOUT);
        self.0.iter().all(is_stuck)
    }
}

fn spawn(
    service: SystemService,
    request: &Request,
    descriptors: &[OwnedFd],
    manifests: &Manifests,
    spawner: &Spawner,
) -> Result<Process, jobs::Error> {
    let is_allowed =
        |job: &manifests::Job| job.started_by.iter().any(|name| name == service.name());
    let manifest = manifests
        .get(&request.job)
        .filter(|one| one.job.iter().any(is_allowed));
    let manifest = manifest
        .ok_or_else(|| jobs::Error::Undeclared(request.job.clone(), service.name().into()))?;
    let names = request.grants.iter().map(String::as_str);
    let grants = Grants {
        descriptors: names.zip(descriptors.iter().map(AsFd::as_fd)).collect(),
        directory: descriptors.get(request.grants.len()).map(AsFd::as_fd),
    };
    Process::start(manifest, grants, |process, options| {
        process.start(spawner, options)
    })
}

fn report(starter: &Channel, outcome: &Outcome) {
    let bytes = postcard::to_vec(outcome).unwrap_or_default();
    let _ = starter.send(&bytes, &[], SendFlags::DONTWAIT);
}
