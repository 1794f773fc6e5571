//! The kernel and the EFI stub. The embedded build script builds them, or finds them in the cache.

use crate::Error;
use crate::tools::{self, WorkDirectory};
use std::path::Path;
use std::process::Command;
use system_files::system_file::kernel_is_intact;

/// The build script. It is embedded, so that the binary can build images without the repository.
const BUILD: &str = include_str!("../../kernel/build");
const CONFIGURATION: &str = include_str!("../../kernel/kernel.config");

/// The parts of an EFI file besides the initramfs.
pub struct Kernel {
    /// The kernel as a bzImage with its own EFI stub.
    pub bz_image: Vec<u8>,
    /// systemd's EFI stub, which contains the kernel and the initramfs.
    pub stub: Vec<u8>,
    /// systemd-boot, which selects the system to boot.
    pub loader: Vec<u8>,
}

impl Kernel {
    /// Reads `bzImage`, `stub.efi` and `loader.efi` from the build script's output directory, and
    /// verifies the checksum of the kernel.
    pub fn read(directory: &Path) -> Result<Self, Error> {
        let read = |name: &str| tools::read(&directory.join(name));
        let bz_image = read("bzImage")?;
        if !kernel_is_intact(&bz_image) {
            return Err(Error::Kernel(format!(
                "the checksum of bzImage in {} is wrong: remove this directory, and build or copy the kernel again",
                directory.display()
            )));
        }
        Ok(Self {
            bz_image,
            stub: read("stub.efi")?,
            loader: read("loader.efi")?,
        })
    }

    /// Builds the kernel with Debian's packages, or finds an earlier build in the cache. The script
    /// reports its steps on the standard error. The first build takes minutes.
    pub fn build() -> Result<Self, Error> {
        let work = WorkDirectory::new()?;
        let script = work.write("build", BUILD.as_bytes())?;
        let configuration = work.write("kernel.config", CONFIGURATION.as_bytes())?;
        let directory = tools::run(Command::new("bash").args([script, configuration])).map_err(|why| {
            Error::Kernel(format!(
                "the kernel build failed: {why}, or use a prebuilt kernel with --kernel DIRECTORY"
            ))
        })?;
        Self::read(Path::new(&directory))
    }
}
