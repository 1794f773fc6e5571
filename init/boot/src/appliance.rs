//! The programs that PID 1 of an appliance executes, one after the other: [`first_stage`],
//! [`second_stage`], and then [`init_stage`] and [`last_stage`] for each start of the node.

use crate::install::Start;
use crate::setup_mode::{self, Claim, Installer, KeyCheck};
use crate::stages::{self, Machine};
use crate::{Failure, Node, services};
use apps::extra_services::Service;
use apps::guest_reader::GuestReader;
use config::{ConfigFile, ConfigSource};
use devices::{Console, Watchdog};
use disk_jobs::crypt::RecoveryKey;
use disk_jobs::tpm::Tpm;
use init::{Descriptors, Next, handover};
use jobs::TaskFile;
use machine::NodeToml;
use machine::mounts::DATA;
use manifests::BuiltIn;
use node_config::Platform;
use node_data::DataDir;
use protocol::inspect::Power;
use protocol::text::os_error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use setup::Session;
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use system_files::slots::Upgrade;
use system_service::{SystemService, UpgradeOutcome};

/// The `argv[0]` of [`init_stage`].
pub const INIT_STAGE: &str = "init";
/// The `argv[0]` of [`last_stage`].
pub const LAST_STAGE: &str = "stopped";
/// The descriptor with a [`Boot`] and the [`NodeToml`], which init keeps.
const BOOT: &str = "boot";

/// What only the program as a whole knows.
#[derive(Clone, Copy)]
pub struct Program<'a> {
    /// The built-in manifests.
    pub built_in: BuiltIn<'a>,
    /// Says why ssh would ignore a public key.
    pub check_key: KeyCheck,
    /// Opens a guest's listener.
    pub listen: init::Listen,
}

/// What holds from the boot until the machine powers off.
#[derive(Serialize, Deserialize)]
struct Boot {
    /// The services of `trousseau image --service`.
    embedded: Vec<Service>,
    tpm: Tpm,
    /// The kernel's boot time, up to the start of the first stage.
    kernel_time: Duration,
    /// Set if the machine has booted unconfigured.
    installer: Option<Installer>,
}

/// Runs the first stage, which the kernel starts. It executes the second stage.
pub fn first_stage() -> ! {
    let error = stages::first_stage(seal_sparse);
    stages::fail(&mut Console::open(), &error)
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

/// Finds the boot disk, and starts the node on it, or setup.
pub fn second_stage(kernel_ms: Option<&str>, program: Program<'_>) -> ! {
    let kernel_time =
        Duration::from_millis(kernel_ms.and_then(|word| word.parse().ok()).unwrap_or(0));
    finish(|console| {
        console.line(concat!("trousseau ", env!("CARGO_PKG_VERSION")));
        let boot_disk = stages::second_stage(console)?;
        let mut descriptors = Descriptors::default();
        let embedded = image_services(&mut descriptors)?;
        let mut boot = Boot {
            embedded,
            tpm: Tpm::default(),
            kernel_time,
            installer: None,
        };
        let jobs = setup_mode::jobs()?;
        let mut finish_boot = |console: &mut Console| {
            boot.tpm = Tpm::finish_boot(&jobs, machine::secure_boot::is_enabled)?;
            arm_watchdog(console, &mut descriptors);
            Ok::<_, Failure>(())
        };
        match Start::detect(boot_disk, console)? {
            Start::Node(disk) => {
                let mut machine = stages::open_disk(&jobs, console, &disk, |console| {
                    let key = RecoveryKey::generate();
                    console.line(&key.announcement());
                    Ok(key)
                })?;
                if machine
                    .encrypted
                    .as_mut()
                    .is_some_and(|one| one.try_tpm(&jobs))
                {
                    console.line("trousseau: the TPM has unlocked the disk");
                }
                finish_boot(console)?;
                boot.start_node(machine, None, descriptors, program, console)
            }
            Start::Setup(medium) => {
                finish_boot(console)?;
                let session = setup_mode::begin(&medium, &mut descriptors, console)?;
                boot.installer = Some(Installer::new(medium));
                boot.set_up(session, descriptors, program, console)
            }
        }
    })
}

/// Runs the node.
pub fn init_stage(program: Program<'_>) -> ! {
    finish(|_| {
        let (node, mut descriptors) = handover::receive()?;
        let next = init::run(node, &mut descriptors, program.built_in, program.listen);
        match handover::execute(LAST_STAGE, &next, &descriptors)? {}
    })
}

/// After the node has stopped: powers off, starts it again, or returns to setup.
pub fn last_stage(program: Program<'_>) -> ! {
    finish(|console| {
        let (next, mut descriptors) = handover::receive()?;
        let error = match next {
            Next::Power(power) => return Ok(power),
            Next::RestartNode => None,
            Next::Failed(why) => Some(why),
        };
        let (mut boot, node_toml): (Boot, NodeToml) = read_state(&descriptors, BOOT)?;
        let mut config: config::State = read_state(&descriptors, SystemService::Config.name())?;
        let (encrypted, ..): disks::State = read_state(&descriptors, SystemService::Disks.name())?;
        let updater: updater::State = read_state(&descriptors, SystemService::Updater.name())?;
        descriptors.0.retain(|name, _| boot.keeps(name));
        config.note_admission();
        match (config.setup, error) {
            (Some(session), _) if session.is_abandoned() => {
                boot.set_up(session, descriptors, program, console)
            }
            // The owner can try again.
            (Some(mut session), Some(why)) if !session.is_final => {
                session.abandon(Some(why));
                boot.set_up(session, descriptors, program, console)
            }
            (_, Some(why)) => Err(why.into()),
            (session, None) => {
                let systems = updater.systems.ok_or(jobs::Error::Malformed)?;
                boot.start_node(
                    Machine {
                        node_toml,
                        encrypted,
                        systems,
                    },
                    session,
                    descriptors,
                    program,
                    console,
                )
            }
        }
    })
}

/// Powers off or restarts the machine, unless `stage` executes the next one.
fn finish(stage: impl FnOnce(&mut Console) -> Result<Power, Failure>) -> ! {
    let _ = rustix::thread::set_name(c"init");
    let console = &mut Console::open();
    match stage(console) {
        Ok(power) => stages::end(console, power),
        Err(why) => stages::fail(console, &os_error(&why)),
    }
}

impl Boot {
    /// Whether the next node needs this descriptor of the last one.
    fn keeps(&self, name: &str) -> bool {
        let program = name.strip_prefix(handover::PROGRAMS);
        name == handover::WATCHDOG
            || name.starts_with(handover::SETUP)
            || self.embedded.iter().any(|one| program == Some(&one.name))
    }

    /// Undoes a previous attempt, waits for the owner, installs, and starts the node.
    fn set_up(
        &mut self,
        mut session: Session,
        descriptors: Descriptors,
        program: Program<'_>,
        console: &mut Console,
    ) -> Result<Power, Failure> {
        let installer = self.installer.as_mut().ok_or(jobs::Error::Malformed)?;
        let machine = match installer.wait_for_owner(
            &mut session,
            &self.tpm,
            &descriptors,
            program.check_key,
        )? {
            Claim::Installed(machine) => *machine,
            Claim::Stopped(power) => return Ok(power),
        };
        let failed = self.start_node(machine, Some(session), descriptors, program, console);
        // Otherwise the machine would restart into the same error.
        if let Some(Err(why)) = self.installer.as_mut().map(Installer::undo) {
            console.line(&format!("trousseau: {why}"));
        }
        failed
    }

    /// Executes init. Returns only after an error.
    fn start_node(
        &self,
        mut machine: Machine,
        session: Option<Session>,
        mut descriptors: Descriptors,
        program: Program<'_>,
        console: &mut Console,
    ) -> Result<Power, Failure> {
        let (mut file, mut notes) = (machine.node_toml, Vec::new());
        if let Some(encrypted) = &mut machine.encrypted {
            encrypted.tpm = self.tpm.clone();
            file = encrypted.mount()?;
            encrypted.efi_error = file.remove_clear_secrets().err().map(|error| {
                format!(
                    "cannot remove the secrets from the EFI partition: {}",
                    os_error(&error)
                )
            });
            notes.extend(encrypted.efi_error.clone());
        }
        let (data, lock) =
            DataDir::lock(DATA.as_ref()).map_err(|error| format!("{DATA}: {error}"))?;
        let mut file_errors = Vec::new();
        let (text, saved) = file.load(&mut file_errors);
        let is_read = !text.is_empty();
        descriptors.insert("lock", lock);
        descriptors.insert(BOOT, TaskFile::new(&(self, &file))?);
        // The sealed copy that the first stage has made.
        descriptors.insert(handover::PROGRAM, File::open("/proc/self/exe")?);
        let mut source = ConfigSource::new(ConfigFile::Appliance(file), text, Platform::Appliance);
        let loaded = source.load(data.path());
        // The cluster's settings can complete a file that is invalid alone.
        if loaded.is_none() || !is_read {
            notes.extend(file_errors);
        }
        for note in notes {
            console.line(&format!("trousseau: {note}"));
        }
        let failed = (machine.systems.upgrade == Some(Upgrade::Failed))
            .then(|| "it did not become ready".into());
        let node = Node {
            config: loaded.unwrap_or(saved),
            source: Some(source),
            guests: GuestReader::new(data.path(), self.embedded.clone(), Vec::new()),
            ids: manifests::HostIds::ALL,
            renewal: UpgradeOutcome::after_restart(data.path(), failed),
            name_files: None,
            installed: None,
            appliance: Some((machine.systems, machine.encrypted, session)),
            data,
        };
        let mut node = node.prepare(program.built_in, &mut descriptors)?;
        node.kernel_boot_time = self.kernel_time;
        init::host::remove_cgroups(setup_mode::CGROUP);
        console.drain(Duration::from_secs(1));
        match handover::execute(INIT_STAGE, &node, &descriptors)? {}
    }
}

fn read_state<T: DeserializeOwned>(
    descriptors: &Descriptors,
    name: &'static str,
) -> Result<T, Failure> {
    Ok(TaskFile::from(descriptors.duplicate(name)?).read()?)
}

fn arm_watchdog(console: &mut Console, descriptors: &mut Descriptors) {
    let Some((device, about)) = Watchdog::open() else {
        return console.line("trousseau: no watchdog found");
    };
    console.line(&format!("trousseau: watchdog {about}"));
    descriptors.insert(handover::WATCHDOG, device);
}

/// The services of `trousseau image --service`. Their sealed programs go into `descriptors`.
fn image_services(descriptors: &mut Descriptors) -> Result<Vec<Service>, Failure> {
    let mut all = Vec::new();
    for one in services::take()? {
        let sealed = sandbox_profiles::program(&one.name, one.program.as_fd());
        let sealed = sealed.map_err(|error| format!("{}: {error}", one.name))?;
        descriptors.insert(format!("{}{}", handover::PROGRAMS, one.name), sealed);
        all.push(Service {
            file: format!("{}/manifest.toml", one.name),
            name: one.name,
            manifest: one.manifest,
            program: None,
        });
    }
    Ok(all)
}
