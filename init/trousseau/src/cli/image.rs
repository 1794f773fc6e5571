//! `trousseau image`: writes a disk image or an EFI file, with this program as the init of the
//! machine.

use crate::output::{Output, warn};
use crate::{extra_services, text_file};
use ::image::{Compression, Error, Extra, Firmware, Kernel, Keys, SIZE_BYTES_DEFAULT};
use clap::ArgGroup;
use node_config::NodeConfig;
use serde_json::json;
use std::path::{Path, PathBuf};
use system_files::signature::fingerprint;
use system_files::system_file::{self, SYSTEM_BYTES_MAX};

/// The room for the trailer and for the certificates of Secure Boot.
const SIGNATURES_BYTES_MAX: u64 = 64 << 10;

#[derive(clap::Args)]
#[command(group = ArgGroup::new("results").required(true).multiple(true).args(["output", "efi", "check"]))]
#[command(group = ArgGroup::new("of_node").args(["output", "check"]))]
pub(super) struct Options {
    /// The appliance's node.toml. Without it, the image is generic, and asks for its settings at the first boot. See docs/reference/node-toml.md.
    #[arg(long, value_name = "FILE", requires = "of_node")]
    node: Option<PathBuf>,
    /// Write this disk image, for a USB stick, a disk or a virtual machine.
    #[arg(short, long, value_name = "IMAGE")]
    output: Option<PathBuf>,
    /// The image's size. The default is 512M; the appliance expands to the whole disk at each boot.
    #[arg(long = "size", value_name = "SIZE", requires = "output")]
    #[arg(value_parser = protocol::units::size)]
    size_bytes: Option<u64>,
    /// Write the EFI file, with or without an image.
    #[arg(long, value_name = "FILE", conflicts_with = "check")]
    efi: Option<PathBuf>,
    /// Use the kernel in this directory. By default, it is built once and then cached.
    #[arg(long, value_name = "DIR")]
    kernel: Option<PathBuf>,
    /// Sign the system with this Ed25519 key of OpenSSH. See docs/operations/upgrade.md#signed-systems.
    #[arg(long, value_name = "KEY")]
    sign: Option<PathBuf>,
    /// Sign the system and its boot loader for Secure Boot with this RSA key, in PEM.
    #[arg(long, value_name = "FILE", requires = "secure_boot_cert")]
    secure_boot_key: Option<PathBuf>,
    /// The certificate of that key, in PEM. See docs/operations/secure-boot.md.
    #[arg(long, value_name = "FILE", requires = "secure_boot_key")]
    secure_boot_cert: Option<PathBuf>,
    /// Take firmware and microcode from the packages unpacked here. By default, they are downloaded.
    #[arg(long, value_name = "DIR")]
    firmware: Option<PathBuf>,
    /// Leave out Realtek's network firmware and the CPU microcode, as for a virtual machine.
    #[arg(long, conflicts_with = "firmware")]
    no_firmware: bool,
    /// Add the service of this manifest to the image.
    #[arg(long = "service", value_name = "MANIFEST")]
    services: Vec<PathBuf>,
    /// Only check the node.toml and the manifests, which is quick.
    #[arg(long, requires = "node")]
    check: bool,
}

impl Options {
    pub(super) fn run(&self) -> Result<Output, String> {
        let text = |error: Error| error.to_string();
        // The configuration is checked first, because building the kernel can take minutes.
        let node = self.node.as_deref().map(read_config).transpose()?;
        let (node, advice) = node.unzip();
        let advice = advice.unwrap_or_default();
        for warning in &advice {
            warn(warning);
        }
        let extras = read_services(&self.services)?;
        let secure_boot = self
            .secure_boot_key
            .as_deref()
            .zip(self.secure_boot_cert.as_deref());
        let keys = Keys::new(self.sign.as_deref(), secure_boot).map_err(text)?;
        if let (true, Some(path)) = (self.check, &self.node) {
            let report = format!("{}: no errors\n", path.display());
            return Ok((report, json!({"valid": true, "node_warnings": advice})));
        }
        if cfg!(not(target_arch = "x86_64")) {
            return Err(
                "the appliance is for x86-64 only; run this command on such a computer".into(),
            );
        }
        let mut kernel = match &self.kernel {
            Some(directory) => Kernel::read(directory),
            None => Kernel::build(),
        }
        .map_err(text)?;
        kernel.loader = keys.sign_for_firmware(kernel.loader).map_err(text)?;
        let mut warnings = Vec::new();
        let firmware = self.find_firmware(&mut warnings).map_err(text)?;
        let mut executable = read(Path::new("/proc/self/exe"))?;
        if cfg!(panic = "abort") {
            ::image::erase_unwind_tables(&mut executable);
        }
        let program = ::image::loadable_segments(&executable).map_err(text)?;
        let build = |compression| {
            let initramfs =
                ::image::initramfs(&program, &kernel.loader, &extras, &firmware, compression)?;
            let efi = ::image::unified_image(&kernel.stub, &kernel.bz_image, &initramfs)?;
            Ok::<_, Error>((initramfs, efi))
        };
        let (mut initramfs, mut efi) = build(Compression::Quick).map_err(text)?;
        let excess = (efi.len() as u64 + SIGNATURES_BYTES_MAX).saturating_sub(SYSTEM_BYTES_MAX);
        // Strong compression cannot save more than this.
        if (1..initramfs.len() as u64 / 6).contains(&excess) {
            (initramfs, efi) = build(Compression::Strong).map_err(text)?;
        }
        let efi = keys.finish_system(efi, &program).map_err(text)?;
        let signer = system_file::describe(&efi).map(|system| fingerprint(&system.signer));
        if efi.len() as u64 > SYSTEM_BYTES_MAX {
            warnings.push(format!(
                "`node install` will refuse this system, because it is larger than {} MiB; use --no-firmware, or fewer services",
                SYSTEM_BYTES_MAX >> 20
            ));
        }
        // A signed system is passed on to a whole cluster, so it must be complete and installable.
        if self.sign.is_some() && !warnings.is_empty() {
            return Err(warnings.join("; "));
        }

        let hash = blake3::hash(&efi).to_hex();
        let mut report = String::new();
        if let Some(path) = &self.efi {
            std::fs::write(path, &efi).map_err(|error| format!("{}: {error}", path.display()))?;
            report += &format!("{}: {} bytes\n", path.display(), efi.len());
        }
        if let Some(path) = &self.output {
            let bytes = self.size_bytes.unwrap_or(SIZE_BYTES_DEFAULT);
            ::image::write_disk(
                path,
                bytes,
                &efi,
                &kernel.loader,
                node.as_deref().map(str::as_bytes),
                keys.certificate(),
            )
            .map_err(text)?;
            report += &format!("{}: disk image of {} MiB\n", path.display(), bytes >> 20);
        }
        let fields = json!({
            "efi_bytes": efi.len(),
            "kernel_bytes": kernel.bz_image.len(),
            "initramfs_bytes": initramfs.len(),
            "program_bytes": program.len(),
            "efi_blake3": hash.as_str(),
            "microcode_bytes": firmware.microcode_bytes(),
            "signed_by": signer,
            "secure_boot": secure_boot.is_some(),
            "warnings": warnings,
            "node_warnings": advice,
        });
        report += &format!(
            "EFI file: {} bytes (kernel {}, initramfs {}), BLAKE3 {hash}\n",
            efi.len(),
            kernel.bz_image.len(),
            initramfs.len()
        );
        report.extend(signer.map(|key| format!("Signed with the key {key}\n")));
        report.extend(
            warnings
                .iter()
                .map(|warning| format!("Warning: {warning}.\n")),
        );
        Ok((report, fields))
    }

    /// An image without firmware boots, and scripts for earlier releases run offline, so a failed
    /// download is a warning.
    fn find_firmware(&self, warnings: &mut Vec<String>) -> Result<Firmware, Error> {
        match &self.firmware {
            Some(root) => Firmware::read(root),
            None if self.no_firmware => Ok(Firmware::default()),
            None => Ok(Firmware::find().unwrap_or_else(|error| {
                warnings.push(format!(
                    "this system has no network firmware and no CPU microcode: {error}"
                ));
                Firmware::default()
            })),
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// The text of a `node.toml` that has been validated, and warnings about it.
fn read_config(file: &Path) -> Result<(String, Vec<&'static str>), String> {
    let text = text_file::read(file)?;
    let checked = NodeConfig::parse(&text);
    let node = checked.map_err(|error| error.in_file(file))?;
    let warnings = warnings_about(&node);
    if let Some(problem) = node.backup.and_then(|backup| backup.appliance_problem()) {
        return Err(format!("{}: {problem}", file.display()));
    }
    Ok((text, warnings))
}

/// Omissions that only a new image can correct.
fn warnings_about(node: &NodeConfig) -> Vec<&'static str> {
    let mut warnings = Vec::new();
    if node.ssh.admin.is_empty() && node.s3.access_key.is_none() {
        warnings.push("node.toml has no administrator's key, so nobody can administer this machine: add a public key to `admin` in [ssh]");
    }
    // It is no default, as in setup, because nobody may be watching when the first boot shows the key.
    if node.cluster.join.is_some() && node.disk.encrypt.is_none() {
        warnings.push("the disk will not be encrypted, so a thief can read the cluster's keys: set `encrypt` in [disk] to true or false; see docs/operations/disk-encryption.md");
    }
    warnings
}

/// The manifests and programs of services that are not built in.
fn read_services(paths: &[PathBuf]) -> Result<Vec<Extra>, String> {
    let (services, _) = extra_services::read(&crate::roles::manifests(), paths)?;
    let embed = |service: extra_services::Service| {
        let path = service.path()?;
        let program = ::image::loadable_segments(&read(path)?)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Extra {
            name: service.name,
            manifest: service.manifest.into_bytes(),
            program,
        })
    };
    services.into_iter().map(embed).collect()
}
