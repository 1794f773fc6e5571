//! The first process of an appliance: boots the machine, runs the node, and powers off or restarts
//! the machine.

use crate::extra_services::Service;
use crate::guest_reader::GuestReader;
use crate::output;
use init::{Config, ConfigSource, DataDir, Devices, Next, UpgradeOutcome};
use machine::boot::{self, DATA};
use machine::systems::Upgrade;
use machine::{Console, End, Machine, NodeToml};
use node_config::Platform;
use protocol::inspect::Power;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::rc::Rc;

/// Runs the first stage, which the kernel starts. It executes the second stage.
pub(crate) fn first_stage() -> ! {
    let error = boot::first_stage(|file| {
        sandbox_profiles::program(init::PROGRAM, file.as_fd()).map_err(|error| error.to_string())
    });
    boot::fail(&mut Console::open(), &error)
}

/// Runs the second stage: boots the machine, and runs the node until an operator stops or restarts
/// the machine.
pub(crate) fn second_stage(kernel_ms: Option<&str>) -> ! {
    let _ = rustix::thread::set_name(c"init");
    // Only init writes to the screen and the serial line. The output of libraries is discarded.
    output::detach();
    let mut console = Console::open();
    console.line(concat!("trousseau ", env!("CARGO_PKG_VERSION")));
    match boot::second_stage(&mut console, kernel_ms)
        .map_err(|error| error.to_string())
        .and_then(run)
    {
        Ok(Power::Off) => boot::end(&mut console, End::PowerOff),
        Ok(Power::Reboot) => boot::end(&mut console, End::Reboot),
        Err(why) => boot::fail(&mut console, &protocol::text::os_error(&why)),
    }
}

fn run(machine: Machine) -> Result<Power, String> {
    let mut console = Console::open();
    match &machine.watchdog {
        Some(watchdog) => console.line(&format!("trousseau: watchdog {}", watchdog.about)),
        None => console.line("trousseau: no watchdog found"),
    }
    let mut devices = Devices {
        console,
        buttons: machine.buttons,
        watchdog: machine.watchdog,
        kernel_boot_time: machine.kernel_boot_time,
        systems: machine.systems,
        encrypted: machine.encrypted,
    };
    let embedded = image_services()?;
    loop {
        let file = match &mut devices.encrypted {
            Some(encrypted) => encrypted.mount().map_err(|error| error.to_string())?,
            None => machine.node_toml.clone(),
        };
        if let Err(error) = file.remove_clear_secrets() {
            let error = protocol::text::os_error(&error);
            devices.console.line(&format!(
                "trousseau: cannot remove the secrets from the EFI partition: {error}"
            ));
        }
        match run_node(&file, devices, &embedded)? {
            Next::Power(power) => return Ok(power),
            Next::Node(same) => devices = *same,
        }
    }
}

fn run_node(
    file: &NodeToml,
    mut devices: Devices,
    embedded: &[(Service, Rc<OwnedFd>)],
) -> Result<Next, String> {
    let failed = (devices.systems.upgrade == Some(Upgrade::Failed))
        .then(|| "it did not become ready".into());
    let data = DataDir::open(Path::new(DATA)).map_err(|error| format!("{DATA}: {error}"))?;
    let mut notes = Vec::new();
    let (text, saved) = file.load(&mut notes);
    for note in notes {
        devices.console.line(&format!("trousseau: {note}"));
    }
    let mut source = ConfigSource::new(file.clone(), text, Platform::Appliance);
    let node = source.take_trial(Path::new(DATA)).unwrap_or(saved);
    // The second stage runs from the sealed copy that the first stage has made.
    let program = File::open("/proc/self/exe").map_err(|error| format!("program: {error}"))?;
    let mut guests = GuestReader::new(DATA.as_ref(), embedded.to_vec(), Vec::new())?;
    init::run(Config {
        data,
        program: program.into(),
        node,
        source: Some(source),
        settings_of: crate::roles::settings_of,
        services_of: crate::roles::services_of,
        platform: Platform::Appliance,
        guests: guests.read(),
        read_guests: Box::new(move || guests.read()),
        listen: crate::listeners::open_for_guest,
        name_files: None,
        launcher: None,
        devices: Some(devices),
        root: true,
        installed: None,
        renewal: UpgradeOutcome::after_restart(Path::new(DATA), failed),
        listeners: Vec::new(),
    })
    .map_err(|error| error.to_string())
}

/// The services of `trousseau image --service`, with their sealed programs.
fn image_services() -> Result<Vec<(Service, Rc<OwnedFd>)>, String> {
    let mut all = Vec::new();
    for one in machine::services::take().map_err(|error| error.to_string())? {
        let sealed = sandbox_profiles::program(&one.name, one.program.as_fd());
        let sealed = sealed.map_err(|error| format!("{}: {error}", one.name))?;
        let service = Service {
            file: format!("{}/manifest.toml", one.name),
            name: one.name,
            manifest: one.manifest,
            program: None,
        };
        all.push((service, Rc::new(sealed)));
    }
    Ok(all)
}
