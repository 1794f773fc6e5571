//! The first process of an appliance: boots the machine, runs the node, and powers off or restarts
//! the machine.

use crate::extra_services::Service;
use crate::guest_reader::GuestReader;
use crate::{output, text_file};
use disk_jobs::crypt::RecoveryKey;
use disk_jobs::tpm::Tpm;
use init::{Claim, Config, ConfigSource, DataDir, Devices, Next, Setup, Summary, UpgradeOutcome};
use machine::boot::{self, BootDisk, DATA};
use machine::install::{CODE_FILE, Start};
use machine::{Buttons, Console, End, Machine, NodeToml, Watchdog};
use node_config::Platform;
use protocol::inspect::Power;
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::rc::Rc;
use system_files::slots::Upgrade;

/// Runs the first stage, which the kernel starts. It executes the second stage.
pub(crate) fn first_stage() -> ! {
    let error = boot::first_stage(|file| seal_sparse(file).map_err(|error| error.to_string()));
    boot::fail(&mut Console::open(), &error)
}

/// Copies the program into sealed memory. Its erased unwind tables become holes, which saves a
/// tenth of that memory.
fn seal_sparse(mut program: &File) -> std::io::Result<OwnedFd> {
    let memory = File::from(sandbox_profiles::empty_program(init::PROGRAM)?);
    let (mut buffer, mut offset) = (vec![0; 1 << 20], 0);
    while let length @ 1.. = program.read(&mut buffer)? {
        image::write_sparse(&memory, offset, buffer.get(..length).unwrap_or_default())?;
        offset += length as u64;
    }
    memory.set_len(offset)?;
    Ok(sandbox_profiles::seal_program(memory.into())?)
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

fn run(boot_disk: BootDisk) -> Result<Power, String> {
    let mut console = Console::open();
    let embedded = image_services()?;
    let jobs = init::boot_jobs()?;
    let finish_boot =
        || Tpm::finish_boot(&jobs, machine::secure_boot::is_enabled).map_err(|why| why.to_string());
    let start = Start::detect(&jobs, boot_disk, &mut console);
    let medium = match start.map_err(|error| error.to_string())? {
        Start::Setup(medium) => medium,
        Start::Node(disk) => {
            let machine = boot::open_disk(&jobs, &mut console, &disk, |console| {
                let key = RecoveryKey::generate();
                console.line(&key.announcement());
                Ok(key)
            });
            let mut machine = machine.map_err(|error| error.to_string())?;
            if machine.encrypted.as_mut().is_some_and(|one| one.try_tpm()) {
                console.line("trousseau: the TPM has unlocked the disk");
            }
            let tpm = finish_boot()?;
            let controls = open_controls(&mut console);
            return match run_machine(machine, &tpm, controls, None, &embedded)? {
                Next::Power(power) => Ok(power),
                Next::Node(_) => Ok(Power::Reboot),
            };
        }
    };
    let code = medium.code_file.clone();
    let code = code.map(|bytes| text_file::decode(bytes, CODE_FILE));
    let tpm = finish_boot()?;
    let mut setup = Setup::new(medium, tpm.clone(), code, debug_ssh::check_key, |warning| {
        console.line(warning)
    })?;
    let (mut buttons, mut watchdog) = open_controls(&mut console);
    loop {
        let machine = match setup.wait_for_owner(&mut buttons, &mut watchdog)? {
            Claim::Installed(machine) => *machine,
            Claim::Stopped(power) => return Ok(power),
        };
        let undo = setup.undo_on_error();
        let next = run_machine(machine, &tpm, (buttons, watchdog), Some(setup), &embedded);
        if next.is_err()
            && let Err(why) = undo()
        {
            console.line(&format!("trousseau: {why}"));
        }
        let devices = match next? {
            Next::Power(power) => return Ok(power),
            Next::Node(devices) => *devices,
        };
        let Some(same) = devices.setup else {
            return Ok(Power::Reboot);
        };
        (setup, buttons, watchdog) = (same, devices.buttons, devices.watchdog);
    }
}

/// Opens the power buttons, and arms the watchdog.
fn open_controls(console: &mut Console) -> (Buttons, Option<Watchdog>) {
    let watchdog = Watchdog::open();
    match &watchdog {
        Some(watchdog) => console.line(&format!("trousseau: watchdog {}", watchdog.about)),
        None => console.line("trousseau: no watchdog found"),
    }
    (Buttons::open(), watchdog)
}

/// Runs the node, and restarts it on request. Returns [`Next::Node`] only if `setup` has abandoned
/// the node.
fn run_machine(
    mut machine: Machine,
    tpm: &Tpm,
    (buttons, watchdog): (Buttons, Option<Watchdog>),
    setup: Option<Setup>,
    embedded: &[(Service, Rc<OwnedFd>)],
) -> Result<Next, String> {
    if let Some(encrypted) = &mut machine.encrypted {
        encrypted.tpm = tpm.clone();
    }
    let mut devices = Devices {
        console: Console::open(),
        buttons,
        watchdog,
        kernel_boot_time: machine.kernel_boot_time,
        systems: machine.systems,
        encrypted: machine.encrypted,
        summary: Summary::open(),
        setup,
    };
    loop {
        let file = match &mut devices.encrypted {
            Some(encrypted) => encrypted.mount().map_err(|error| error.to_string())?,
            None => machine.node_toml.clone(),
        };
        if let Some(encrypted) = &mut devices.encrypted {
            encrypted.efi_error = file.remove_clear_secrets().err().map(|error| {
                let error = protocol::text::os_error(&error);
                format!("cannot remove the secrets from the EFI partition: {error}")
            });
            if let Some(error) = &encrypted.efi_error {
                devices.console.line(&format!("trousseau: {error}"));
            }
        }
        match run_node(&file, devices, embedded)? {
            Next::Node(same) if !same.setup.as_ref().is_some_and(Setup::is_abandoned) => {
                devices = *same;
            }
            next => return Ok(next),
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
        is_in_setup: devices.setup.is_some(),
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
