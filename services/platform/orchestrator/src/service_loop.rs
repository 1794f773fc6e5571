//! The orchestrator's poll loop: starts every service of the policy in order of rank, restarts it
//! when it exits, and stops all of them at shutdown.

use crate::Error;
use crate::assignment::Assignment;
use crate::attached_volume::AttachedVolume;
use crate::bus::BusClient;
use crate::cluster_schedule::ClusterSchedule;
use crate::disk_sharing;
use crate::disk_use::DiskUse;
use crate::managed_service::ManagedService;
use crate::node_resources::NodeResources;
use crate::poll_result::PollResult;
use crate::replica::NextStep;
use crate::services::Services;
use manifests::{BuiltIn, Manifest};
use protocol::applications::{self, Applications, LocalApplications};
use protocol::channel::ReceiveBuffer;
use protocol::inspect::{Inspect, InspectAnswer, InspectCall};
use protocol::sandboxes::{SANDBOXES_MAX, Sandboxes};
use protocol::schedule::Schedule;
use protocol::start::{HEARTBEAT_MS, SupervisorMessage};
use runtime::{PollServer, Supervisor};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};
use supervision::{Isolation, Sandbox, StartOptions};

/// Further starts wait for the next iteration, so that leases are renewed while many services start.
const START_TIME_MAX: Duration = Duration::from_millis(200);

/// The state of the loop.
pub(crate) struct ServiceLoop<'a> {
    pub(crate) built_in: BuiltIn<'a>,
    pub(crate) services: Services,
    pub(crate) resources: NodeResources,
    pub(crate) bus: BusClient,
    /// Also serves the conversations [`Schedule`], [`Applications`] and [`Sandboxes`].
    pub(crate) server: PollServer<Inspect>,
    pub(crate) sandboxes: [Option<Sandbox>; SANDBOXES_MAX],
}

impl ServiceLoop<'_> {
    /// Runs until the supervisor requests a stop and every service has stopped.
    pub(crate) fn run(
        mut self,
        mut schedule: ClusterSchedule,
        supervisor: &Supervisor,
    ) -> Result<(), Error> {
        let (mut buffer, mut supervisor_buffer) = (ReceiveBuffer::new(), ReceiveBuffer::new());
        let (mut tick, mut is_ready, mut stopping) = (Instant::now(), false, false);
        let mut heartbeats = runtime::Heartbeats::default();
        let built_in = self.built_in;
        let mut read_supervisor = |services: &mut Services, stopping: &mut bool| {
            while let Some((order, descriptors)) = supervisor.order(&mut supervisor_buffer)? {
                *stopping |= order == SupervisorMessage::Stop;
                if let SupervisorMessage::Packed(grants) = order {
                    let update = supervisor.update(grants, descriptors)?;
                    services.assign(services.assignment.with_update(update, built_in)?)?;
                }
            }
            Ok::<_, Error>(())
        };
        loop {
            let now = Instant::now();
            if tick <= now {
                heartbeats.send_if_due(supervisor)?;
                tick = Instant::now() + runtime::until_tick(HEARTBEAT_MS);
                let services = self.services.all.iter_mut();
                services.for_each(ManagedService::retry_missing_listeners);
                disk_sharing::adjust(&mut self.services.all, &self.resources.spawner.cgroups);
            }
            self.start_due(now)?;
            let polled = self.wait(supervisor, tick, stopping)?;
            read_supervisor(&mut self.services, &mut stopping)?;
            for service in &mut self.services.all {
                service.turn(&polled, &mut buffer);
            }
            self.services.remove_exited();
            let mut read_result = Ok(());
            self.server.turn(&mut buffer, |_, call, _| {
                // A command that has just changed the guests must not see the old guest list.
                if read_result.is_ok() {
                    read_result = read_supervisor(&mut self.services, &mut stopping);
                }
                answer(&mut self.services.all, &schedule, call)
            })?;
            read_result?;
            if stopping && stop_highest_rank(&mut self.services.all) {
                return Ok(());
            }
            self.serve_sandboxes(&mut buffer);
            self.serve_applications(&polled, &mut buffer, stopping);
            self.apply_schedule(&mut schedule, &mut buffer, stopping)?;
            if let Some(number) = schedule.take_new_restart() {
                supervisor.renew(number)?;
            }
            let services = &self.services.all;
            if !is_ready && services.iter().all(ManagedService::is_settled) {
                is_ready = true;
                let missing = services.iter().map(|service| service.process.missing());
                supervisor.ready(missing.flatten().collect::<Vec<_>>().join("\n"))?;
            }
        }
    }

    /// Reaps the sandboxes that have exited, and starts the requested ones.
    fn serve_sandboxes(&mut self, buffer: &mut ReceiveBuffer) {
        let (policy, resources) = (&self.services.assignment.policy, &self.resources);
        for slot in &mut self.sandboxes {
            slot.take_if(|sandbox| sandbox.turn(policy));
        }
        self.server.answer::<Sandboxes>(buffer, |_, call, sockets| {
            let manifest = policy.get(&call.manifest).filter(|one| one.on_demand);
            let manifest =
                manifest.ok_or(format!("this node has no manifest {}", call.manifest))?;
            let tree = resources.directory(manifest.tree.as_ref())?;
            let tree = tree.as_ref().map(AsFd::as_fd);
            let sockets = sockets.try_into().or(Err("expected three sockets"))?;
            let mut slots = (0..).zip(&mut self.sandboxes);
            let free = slots.find(|(_, slot)| slot.is_none());
            let (number, slot) = free.ok_or("all sandboxes are in use")?;
            let sandbox = Sandbox::start(
                &resources.spawner,
                manifest.clone(),
                tree,
                number,
                call.memory_mb,
                sockets,
            )?;
            *slot = Some(sandbox);
            Ok(())
        });
    }

    /// Applies the assignment of replicated applications. Their leases are renewed even during
    /// shutdown, so that they can flush their volumes.
    fn serve_applications(
        &mut self,
        polled: &PollResult,
        buffer: &mut ReceiveBuffer,
        stopping: bool,
    ) {
        let services = &mut self.services.all;
        self.server.answer::<Applications>(buffer, |_, call, _| {
            answer_applications(services, &self.services.assignment.excluded, call, stopping)
        });
        services
            .iter_mut()
            .for_each(|service| service.turn_replica(polled, buffer));
    }

    /// Applies scheduling commands and ends expired leases. During shutdown, no commands are read,
    /// but leases still expire.
    ///
    /// Errors: the bus has exited.
    fn apply_schedule(
        &mut self,
        schedule: &mut ClusterSchedule,
        buffer: &mut ReceiveBuffer,
        stopping: bool,
    ) -> Result<(), Error> {
        let services = &mut self.services.all;
        let now_ms = runtime::since_boot_ms();
        if !stopping {
            self.server
                .answer::<Schedule>(buffer, |_, call, _| schedule.answer(services, call, now_ms));
        }
        for service in services.iter_mut() {
            service.expire(now_ms);
        }
        if !stopping {
            schedule.continue_restart(services);
        }
        match schedule.take_change() {
            Some(elsewhere) => self.bus.report_remote_services(elsewhere),
            None => Ok(()),
        }
    }

    fn wait(
        &self,
        supervisor: &Supervisor,
        tick: Instant,
        stopping: bool,
    ) -> Result<PollResult, Error> {
        let services = &self.services.all;
        let sandboxes = self.sandboxes.iter().flatten();
        let has_replicas = services.iter().any(|service| service.replica.is_some());
        let descriptors = [supervisor.as_fd(), self.bus.as_fd()]
            .into_iter()
            // Scheduling commands stay unread during shutdown, so polling for them would spin.
            .chain(
                self.server
                    .descriptors()
                    .filter(|_| !stopping || has_replicas),
            )
            .chain(sandboxes.flat_map(Sandbox::descriptors))
            .chain(services.iter().flat_map(ManagedService::descriptors));
        let (now, now_ms) = (Instant::now(), runtime::since_boot_ms());
        let deadline = services
            .iter()
            .filter_map(|service| service.deadline(now, now_ms))
            .fold(tick, Instant::min);
        PollResult::wait(descriptors, deadline).map_err(Error::Poll)
    }

    /// Starts each service whose start is due. A failed start is logged and retried later. Reserves
    /// descriptors for services that have become idle.
    ///
    /// Errors: the bus has exited.
    fn start_due(&mut self, now: Instant) -> Result<(), Error> {
        let Services { assignment, all } = &mut self.services;
        for service in all {
            let is_idle = service.process.is_idle();
            if !is_idle && !service.process.due(now) {
                continue;
            }
            if now.elapsed() > START_TIME_MAX && !is_idle {
                continue;
            }
            match service.next_step() {
                NextStep::Wait if !is_idle => continue,
                NextStep::AttachVolume if !is_idle => {
                    attach_volume(service, &mut self.bus, &self.resources, assignment)?;
                    continue;
                }
                _ => {}
            }
            let granted = match service.reserved.take() {
                Some(reserved) => Ok(reserved),
                None => self.bus.create_grants(service.process.name())?,
            };
            match granted {
                Ok(granted) if is_idle => service.reserved = Some(granted),
                Ok(granted) => start(service, granted, &self.resources, assignment),
                Err(error) => {
                    let why = format!("cannot get its grants from the bus: {error}");
                    service.process.not_started(why);
                }
            }
        }
        Ok(())
    }
}

/// Starts the helpers of a replicated server.
///
/// Errors: the bus has exited.
fn attach_volume(
    service: &mut ManagedService,
    bus: &mut BusClient,
    resources: &NodeResources,
    assignment: &Assignment,
) -> Result<(), Error> {
    let manifest = &service.definition.manifest;
    let (Some(replica), Some(name)) = (&mut service.replica, manifest.volume_service()) else {
        return Ok(());
    };
    let granted = bus.create_grants(&name)?.map_err(|error| error.to_string());
    match granted.and_then(|granted| {
        AttachedVolume::start(manifest, &assignment.policy, &resources.spawner, &granted)
    }) {
        Ok(volume) => replica.volume = Some(volume),
        Err(why) => replica.fail(&mut service.process, why),
    }
    Ok(())
}

fn answer_applications(
    services: &mut [ManagedService],
    excluded: &[String],
    call: Option<applications::Assignment>,
    stopping: bool,
) -> LocalApplications {
    let machine = rustix::system::sysinfo();
    let mut here = LocalApplications {
        memory_mb: (machine.totalram * u64::from(machine.mem_unit)) >> 20,
        offers: Vec::new(),
    };
    for ManagedService {
        definition,
        process,
        replica,
        ..
    } in services
    {
        let manifest = &definition.manifest;
        let Some(replica) = replica else {
            here.memory_mb = here
                .memory_mb
                .saturating_sub(manifest.limits.memory_mb.into());
            continue;
        };
        call.iter()
            .for_each(|assignment| replica.assign(process, assignment));
        // After its trial, an excluded application runs here until an allowed node can take over.
        let is_excluded = excluded.contains(&manifest.name);
        if !is_excluded || replica.is_local() {
            here.offers
                .push(replica.offer(manifest, process, stopping || is_excluded));
        }
    }
    here
}

/// Starts one service with the descriptors and settings of its manifest.
fn start(
    service: &mut ManagedService,
    mut granted: Vec<(String, OwnedFd)>,
    resources: &NodeResources,
    assignment: &Assignment,
) {
    if let Some(replica) = service.replica.as_mut().filter(|one| one.volume.is_some()) {
        let is_portless = service
            .definition
            .manifest
            .settings
            .contains_key("portless");
        replica.attempts.record(Instant::now(), is_portless);
    }
    let manifest = &Manifest {
        stops_when_idle: service.manifest().stops_when_idle || service.is_proxy(),
        ..service.manifest().clone()
    };
    let program = assignment.program_of(manifest);
    if manifest.program.is_some() && program.is_none() {
        service
            .process
            .not_started("its program cannot be read; see the log of init".into());
        return;
    }
    granted.extend(resources.records_of(manifest));
    if manifest.disks {
        granted.extend(resources.disks(&assignment.disk_directories));
    }
    let mut settings = service.definition.settings.clone();
    settings.extend(
        service
            .replica
            .as_ref()
            .and_then(|replica| replica.proxy_setting()),
    );
    let volume = service
        .replica
        .as_mut()
        .and_then(|replica| replica.volume.as_mut());
    let volume = match volume.map(AttachedVolume::take_mount) {
        Some(None) => {
            return drop(
                service
                    .process
                    .not_started("its volume was not mounted".into()),
            );
        }
        volume => volume.flatten(),
    };
    let host_root = resources.host_root(manifest, &mut settings);
    let started = match [&manifest.root, &manifest.tree, &manifest.folder]
        .map(|name| resources.directory(name.as_ref()))
    {
        [Ok(root), Ok(tree), Ok(folder)] => service.process.start(
            &resources.spawner,
            StartOptions {
                manifest,
                isolation: Isolation::Full,
                program,
                root: root.or(host_root).as_ref().map(AsFd::as_fd),
                tree: tree.as_ref().map(AsFd::as_fd),
                folder: folder.as_ref().map(AsFd::as_fd),
                volume: volume.as_ref().map(AsFd::as_fd),
                grants: granted
                    .iter()
                    .map(|(name, descriptor)| (name.clone(), descriptor.as_fd()))
                    .collect(),
                settings,
            },
        ),
        [Err(why), ..] | [_, Err(why), _] | [.., Err(why)] => Err(service.process.not_started(why)),
    };
    if let Err(error) = started {
        runtime::error!("{} {error}", manifest.name);
    }
    if service.process.is_running() {
        if let Some(mb) = manifest.limits.disk_mb
            && let Ok(Some(root)) = resources.directory(manifest.root.as_ref())
        {
            let disk = service.disk.get_or_insert(DiskUse::new(root, mb.get()));
            if manifest.has_containers() {
                disk.wait_for_cleanup(runtime::since_boot_ms());
            }
        }
        service.write_limit = disk_sharing::begin(service, &resources.spawner.cgroups);
        service.grants = service.kinds_of(granted.iter().map(|(name, _)| name));
    }
}

/// Stops the running services of the highest rank, so that each service outlives its clients.
/// Returns `true` once all have exited.
fn stop_highest_rank(services: &mut [ManagedService]) -> bool {
    let running = services.iter().filter(|service| service.is_active());
    let highest = running.map(ManagedService::stop_rank).max();
    for service in services.iter_mut() {
        if Some(service.stop_rank()) >= highest {
            service.process.stop(service.process.stop_timeout());
        }
    }
    highest.is_none()
}

fn answer(
    services: &mut [ManagedService],
    schedule: &ClusterSchedule,
    call: InspectCall,
) -> InspectAnswer {
    match call {
        InspectCall::Services => {
            let services = services.iter();
            let describe = |service: &ManagedService| {
                service.describe(schedule.nodes_of(&service.manifest().name))
            };
            let volumes = services.clone().filter_map(ManagedService::volume);
            let volumes = volumes.map(|volume| volume.service.describe(Vec::new()));
            InspectAnswer::Services(services.map(describe).chain(volumes).collect())
        }
        call => {
            let processes = services.iter_mut().flat_map(|service| {
                let volume = service
                    .replica
                    .as_mut()
                    .and_then(|replica| replica.volume.as_mut());
                volume
                    .map(|volume| &mut volume.service)
                    .into_iter()
                    .chain([&mut service.process])
            });
            supervision::answer(processes, &call).unwrap_or_else(|| {
                let why = "the orchestrator does not handle this request; send it to init";
                InspectAnswer::Refused(why.into())
            })
        }
    }
}
