//! Sends a command to an ATA or NVMe disk. Needs CAP_SYS_RAWIO and CAP_SYS_ADMIN.

use rustix::io::Errno;
use rustix::ioctl::{Opcode, opcode};
use std::os::fd::{AsFd, AsRawFd};

/// The kernel resets a disk whose command takes longer, so this allows for a slow spin-up.
const TIMEOUT_MS: u32 = 60_000;

/// `struct sg_io_hdr` of <scsi/sg.h>.
#[repr(C)]
#[derive(Default)]
struct ScsiRequest {
    interface_id: i32,
    direction: i32,
    command_bytes: u8,
    sense_bytes_max: u8,
    iovec_count: u16,
    data_bytes: u32,
    data: usize,
    command: usize,
    sense: usize,
    timeout_ms: u32,
    flags: u32,
    pack_id: i32,
    user: usize,
    status: u8,
    masked_status: u8,
    message_status: u8,
    sense_bytes: u8,
    host_status: u16,
    driver_status: u16,
    residue: i32,
    duration_ms: u32,
    info: u32,
}

/// `struct nvme_passthru_cmd` of <linux/nvme_ioctl.h>.
#[repr(C)]
#[derive(Default)]
struct NvmeRequest {
    opcode: u8,
    flags: u8,
    reserved: u16,
    namespace: u32,
    dwords_2_3: [u32; 2],
    metadata: u64,
    data: u64,
    metadata_bytes: u32,
    data_bytes: u32,
    dwords_10_15: [u32; 6],
    timeout_ms: u32,
    result: u32,
}

/// `SG_IO`: runs a SCSI command that fills `data`, which may be empty. Returns the sense data, which
/// is empty if the status is GOOD.
pub(crate) fn scsi(disk: impl AsFd, command: &[u8; 16], data: &mut [u8]) -> Result<Vec<u8>, Errno> {
    const SG_IO: Opcode = 0x2285;
    const NO_DATA: i32 = -1;
    const FROM_DEVICE: i32 = -3;
    let mut sense = [0u8; 64];
    let mut request = ScsiRequest {
        interface_id: i32::from(b'S'),
        direction: if data.is_empty() {
            NO_DATA
        } else {
            FROM_DEVICE
        },
        command_bytes: command.len() as u8,
        sense_bytes_max: sense.len() as u8,
        data_bytes: u32::try_from(data.len()).map_err(|_| Errno::INVAL)?,
        data: data.as_mut_ptr() as usize,
        command: command.as_ptr() as usize,
        sense: sense.as_mut_ptr() as usize,
        timeout_ms: TIMEOUT_MS,
        ..ScsiRequest::default()
    };
    // SAFETY: `request` has the layout that this ioctl expects. Its three buffers outlive the call,
    // and have the lengths that it states.
    check(unsafe { libc::ioctl(disk.as_fd().as_raw_fd(), SG_IO as _, &raw mut request) })?;
    if request.host_status != 0 || (request.status != 0 && request.sense_bytes == 0) {
        return Err(Errno::IO);
    }
    Ok(sense.into_iter().take(request.sense_bytes.into()).collect())
}

/// `NVME_IOCTL_ADMIN_CMD` with Get Log Page: the controller's SMART / Health Information.
pub(crate) fn nvme_health_log(disk: impl AsFd) -> Result<[u8; 512], Errno> {
    const ADMIN: Opcode = opcode::read_write::<NvmeRequest>(b'N', 0x41);
    const GET_LOG_PAGE: u8 = 0x02;
    const HEALTH: u32 = 0x02;
    let mut log = [0u8; 512];
    let last_dword = log.len() as u32 / 4 - 1;
    let mut request = NvmeRequest {
        opcode: GET_LOG_PAGE,
        namespace: u32::MAX,
        data: log.as_mut_ptr() as u64,
        data_bytes: log.len() as u32,
        dwords_10_15: [(last_dword << 16) | HEALTH, 0, 0, 0, 0, 0],
        timeout_ms: TIMEOUT_MS,
        ..NvmeRequest::default()
    };
    // SAFETY: `request` has the layout that this ioctl expects. `log` outlives the call, and has the
    // length that both the request and the command state.
    check(unsafe { libc::ioctl(disk.as_fd().as_raw_fd(), ADMIN as _, &raw mut request) })?;
    Ok(log)
}

/// A positive result is an NVMe status.
fn check(result: i32) -> Result<(), Errno> {
    match result {
        0 => Ok(()),
        1.. => Err(Errno::IO),
        _ => Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}

const _: () = assert!(size_of::<ScsiRequest>() == 88 && size_of::<NvmeRequest>() == 72);
