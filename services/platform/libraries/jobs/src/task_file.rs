//! The memory file that holds a job's task, and later its result: a length, and the encoded value.

use crate::Error;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

/// The largest task or result.
const VALUE_BYTES_MAX: u64 = 8 << 20;

/// A memory file with one value.
pub struct TaskFile(File);

impl TaskFile {
    /// A new file with this value.
    pub fn new(value: &impl Serialize) -> Result<Self, Error> {
        let file = memfd_create(manifests::TASK_FILE, MemfdFlags::CLOEXEC);
        let file = Self::from(file.map_err(std::io::Error::from)?);
        file.write(value).map(|()| file)
    }

    /// Replaces the value, in one system call. The old one can have secrets, so none of it stays.
    pub fn write(&self, value: &impl Serialize) -> Result<(), Error> {
        let bytes = postcard::to_vec(value).map_err(|_| Error::Malformed)?;
        let length = (bytes.len() as u64).to_le_bytes();
        let mut content = [&length[..], &bytes].concat();
        content.resize(
            content.len().max(length.len() + self.length().unwrap_or(0)),
            0,
        );
        Ok(self.0.write_all_at(&content, 0)?)
    }

    /// Decodes the value.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let mut bytes = vec![0; self.length()?];
        self.0.read_exact_at(&mut bytes, size_of::<u64>() as u64)?;
        postcard::from_bytes(&bytes).map_err(|_| Error::Malformed)
    }

    fn length(&self) -> Result<usize, Error> {
        let mut header = [0; 8];
        self.0.read_exact_at(&mut header, 0)?;
        match u64::from_le_bytes(header) {
            length @ ..=VALUE_BYTES_MAX => Ok(length as usize),
            _ => Err(Error::Malformed),
        }
    }
}

impl From<OwnedFd> for TaskFile {
    fn from(file: OwnedFd) -> Self {
        Self(file.into())
    }
}

impl From<TaskFile> for OwnedFd {
    fn from(file: TaskFile) -> Self {
        file.0.into()
    }
}

impl AsFd for TaskFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_result_replaces_a_long_task() {
        let file = TaskFile::new(&"a long task").unwrap();
        file.write(&"done").unwrap();
        assert!(!std::io::read_to_string(&file.0).unwrap().contains("task"));
        assert_eq!(file.read::<String>().unwrap(), "done");
    }

    #[test]
    fn forged_length_allocates_nothing() {
        let file = TaskFile::new(&()).unwrap();
        file.0.write_all_at(&[0xff; 8], 0).unwrap();
        assert!(matches!(file.read::<u8>(), Err(Error::Malformed)));
    }
}
