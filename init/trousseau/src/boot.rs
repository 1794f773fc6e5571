//! The first process of a machine of its own: boots the machine, runs the node, and powers off or
//! restarts the machine.

use init::{Config, DataDir, Devices, Renewal};
use machine::boot::{self, DATA};
use machine::systems::Upgrade;
use machine::{Console, End, Machine};
use manifests::{BUILT_IN, Policy};
use node_config::Platform;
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
    // Only init writes to the console. The output of libraries is discarded.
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
    let failed = (systems.upgrade == Some(Upgrade::Failed)).then(|| "it never served".into());
    let data = DataDir::open(Path::new(DATA)).map_err(|error| match error {
        init::OpenError::InUse => format!("{DATA} is in use"),
        init::OpenError::System(errno) => format!("{DATA}: {errno}"),
    })?;
    // The second stage runs from the sealed copy that the first stage has made.
    let program = File::open("/proc/self/exe").map_err(|error| format!("program: {error}"))?;
    let (manifests, programs) = image_services()?;
    let extra = manifests
        .iter()
        .map(|(file, text)| (file.as_str(), text.as_str()));
    let policy =
        Policy::parse(BUILT_IN.iter().copied().chain(extra)).map_err(|error| error.to_string())?;
    let mut console = Console::open();
    match &watchdog {
        Some(watchdog) => console.line(&format!("trousseau: watchdog {}", watchdog.about)),
        None => console.line("trousseau: this machine has no watchdog"),
    }
    init::run(Config {
        data,
        program: program.into(),
        node,
        platform: Platform::Machine,
        policy,
        manifests,
        programs,
        launcher: None,
        devices: Some(Devices {
            console,
            buttons,
            watchdog,
            begun,
            systems,
        }),
        root: true,
        installed: None,
        renewal: Renewal::after_restart(Path::new(DATA), failed),
        listeners: Vec::new(),
        warnings: Vec::new(),
    })
    .map_err(|error| error.to_string())
}

/// File name and text of each manifest; name and program of each service.
type ImageServices = (Vec<(String, String)>, Vec<(String, OwnedFd)>);

/// The services of `trousseau image --service`: their manifests, and their sealed programs.
fn image_services() -> Result<ImageServices, String> {
    let (mut manifests, mut programs) = (Vec::new(), Vec::new());
    for service in machine::services::take().map_err(|error| error.to_string())? {
        let sealed = sandbox_profiles::program(&service.name, service.program.as_fd())
            .map_err(|error| format!("{}: {error}", service.name))?;
        manifests.push((format!("{}/manifest.toml", service.name), service.manifest));
        programs.push((service.name, sealed));
    }
    Ok((manifests, programs))
}
