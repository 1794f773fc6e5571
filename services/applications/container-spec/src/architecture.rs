//! The CPU architectures of nodes and of programs.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A CPU architecture. A program runs only on the nodes that have its architecture.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Architecture {
    /// The default for stored records without an architecture, which only such nodes have written.
    #[default]
    X86_64,
    /// 64-bit ARM.
    Aarch64,
}

impl Architecture {
    /// The architecture of this program.
    pub const HOST: Self = match cfg!(target_arch = "aarch64") {
        true => Self::Aarch64,
        false => Self::X86_64,
    };

    /// Its name in container images and Debian packages.
    pub fn image_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }

    /// Whether `name`, the architecture that an image or a Compose file states, allows this one. An
    /// empty name allows any.
    pub fn matches(self, name: &str) -> bool {
        let kernel_name = match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        };
        ["", self.image_name(), kernel_name].contains(&name)
    }

    /// The architecture of a 64-bit ELF file, given its first bytes. Source: elf(5).
    pub fn of_program(start: &[u8]) -> Option<Self> {
        match (start.get(..5)?, start.get(18..20)?) {
            (b"\x7fELF\x02", [62, 0]) => Some(Self::X86_64),
            (b"\x7fELF\x02", [183, 0]) => Some(Self::Aarch64),
            _ => None,
        }
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::X86_64 => "x86-64",
            Self::Aarch64 => "aarch64",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elf_header_names_the_architecture() {
        let mut program = std::fs::read("/proc/self/exe").unwrap_or_default();
        assert_eq!(Architecture::of_program(&program), Some(Architecture::HOST));
        program.truncate(19);
        assert_eq!(Architecture::of_program(&program), None);
        let header =
            |class: u8, machine: u8| [&b"\x7fELF"[..], &[class], &[0; 13], &[machine, 0]].concat();
        assert_eq!(
            Architecture::of_program(&header(2, 183)),
            Some(Architecture::Aarch64)
        );
        assert_eq!(Architecture::of_program(&header(1, 62)), None, "x32");
        assert_eq!(Architecture::of_program(&header(2, 243)), None, "RISC-V");
    }

    #[test]
    fn image_for_32_bits_does_not_match() {
        let matches = ["", "arm64", "aarch64", "arm", "amd64"]
            .map(|name| Architecture::Aarch64.matches(name));
        assert_eq!(matches, [true, true, true, false, false]);
    }
}
