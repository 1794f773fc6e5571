//! The first process of an appliance: boots the machine, runs the node, and powers off or restarts
//! the machine.

use crate::extra_services::{self, Service};
use crate::kept_services::KeptServices;
use init::{Config, DataDir, Devices, Next, Renewal};
use machine::boot::{self, DATA};
use machine::systems::Upgrade;
use machine::{Console, End, Machine};
use node_config::{NodeConfig, Platform};
use protocol::inspect::Power;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

/// Runs the first stage, which the kernel starts. It executes the second stage.
pub(crate) fn first_stage() -> ! {
    let error = boot::first_stage(|file| {
        sandbox_profiles::program(init::PROGRAM, file.as_fd()).map_err(|error| error.to_string())
    });
    boot::fail(&mut Console::open(), &error)
}

/// Runs the second stage: boots the machine, and runs the node until an operator stops or restarts
/// the machine.
pub(crate) fn second_stage(began: Option<&str>) -> ! {
    let _ = rustix::thread::set_name(c"init");
    // Only init writes to the screen and the serial line. The output of libraries is discarded.
    if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
        let _ = rustix::stdio::dup2_stdin(&null);
        let _ = rustix::stdio::dup2_stdout(&null);
    }
    let mut console = Console::open();
    console.line(concat!("trousseau ", env!("CARGO_PKG_VERSION")));
    match boot::second_stage(&mut console, began)
        .map_err(|error| error.to_string())
        .and_then(run)
    {
        Ok(Power::Off) => boot::end(&mut console, End::PowerOff),
        Ok(Power::Reboot) => boot::end(&mut console, End::Reboot),
        Err(why) => boot::fail(&mut console, &why),
    }
}

fn run(machine: Machine) -> Result<Power, String> {
    let Machine {
        node,
        buttons,
        watchdog,
        begun,
        systems,
        ..
    } = machine;
    let mut console = Console::open();
    match &watchdog {
        Some(watchdog) => console.line(&format!("trousseau: watchdog {}", watchdog.about)),
        None => console.line("trousseau: this machine has no watchdog"),
    }
    let (mut devices, of_image) = (
        Devices {
            console,
            buttons,
            watchdog,
            begun,
            systems,
        },
        image_services()?,
    );
    loop {
        match run_node(node.clone(), devices, &of_image)? {
            Next::Power(power) => return Ok(power),
            Next::Node(same) => devices = *same,
        }
    }
}

fn run_node(
    node: NodeConfig,
    devices: Devices,
    of_image: &[(Service, OwnedFd)],
) -> Result<Next, String> {
    let failed =
        (devices.systems.upgrade == Some(Upgrade::Failed)).then(|| "it never served".into());
    let data = DataDir::open(Path::new(DATA)).map_err(|error| match error {
        init::OpenError::InUse => format!("{DATA} is in use"),
        init::OpenError::System(errno) => format!("{DATA}: {errno}"),
    })?;
    // The second stage runs from the sealed copy that the first stage has made.
    let program = File::open("/proc/self/exe").map_err(|error| format!("program: {error}"))?;
    let programs = of_image
        .iter()
        .map(|(service, program)| Ok((service.name.clone(), program.try_clone()?)));
    let programs = programs
        .collect::<std::io::Result<_>>()
        .map_err(|error| error.to_string())?;
    let mut services: Vec<_> = of_image
        .iter()
        .map(|(service, _)| service.clone())
        .collect();
    let mut policy = extra_services::together(&services).map_err(|error| error.to_string())?;
    let warnings = KeptServices::of(DATA.as_ref()).join(&mut services, &mut policy);
    let manifests = services
        .into_iter()
        .map(|one| (one.file, one.manifest))
        .collect();
    init::run(Config {
        data,
        program: program.into(),
        node,
        platform: Platform::Machine,
        policy,
        manifests,
        programs,
        launcher: None,
        devices: Some(devices),
        root: true,
        installed: None,
        renewal: Renewal::after_restart(Path::new(DATA), failed),
        listeners: Vec::new(),
        warnings,
    })
    .map_err(|error| error.to_string())
}

/// The services of `trousseau image --service`, with their sealed programs.
fn image_services() -> Result<Vec<(Service, OwnedFd)>, String> {
    let seal = |machine::services::ImageService {
                    name,
                    manifest,
                    program,
                }| {
        let sealed = sandbox_profiles::program(&name, program.as_fd())
            .map_err(|error| format!("{name}: {error}"))?;
        Ok((
            Service {
                file: format!("{name}/manifest.toml"),
                name,
                manifest,
                program: None,
            },
            sealed,
        ))
    };
    machine::services::take()
        .map_err(|error| error.to_string())?
        .into_iter()
        .map(seal)
        .collect()
}
