//! Passthrough ioctls that send reservation commands to a SCSI (`SG_IO`) or NVMe block device.
//!
//! This needs `unsafe`. rustix cannot check that the number of an ioctl and the type of its
//! argument belong together, and these arguments also point to buffers.

#![allow(unsafe_code)]

use std::ffi::c_void;
use std::fs::File;
use std::time::Duration;

use rustix::ioctl::{Ioctl, IoctlOutput, Opcode, Updater, ioctl, opcode};

use super::path::CommandError;

/// `SG_IO` of scsi/sg.h.
const SG_IO: Opcode = 0x2285;
const TO_DEVICE: i32 = -2;
const FROM_DEVICE: i32 = -3;
const SENSE_BYTES: usize = 64;
const ILLEGAL_REQUEST: u8 = 5;
const UNIT_ATTENTION: u8 = 6;
/// An additional sense code, which a target may return while it starts or stops.
const UNIT_NOT_SUPPORTED: u8 = 0x25;

/// `struct sg_io_hdr` of scsi/sg.h.
#[repr(C)]
struct Header {
    interface_id: i32,
    direction: i32,
    command_bytes: u8,
    sense_bytes_max: u8,
    vectors: u16,
    data_bytes: u32,
    data: *mut c_void,
    command: *const u8,
    sense: *mut u8,
    timeout_ms: u32,
    flags: u32,
    pack_id: i32,
    user: *mut c_void,
    status: u8,
    masked_status: u8,
    message_status: u8,
    sense_bytes: u8,
    host_status: u16,
    driver_status: u16,
    residual: i32,
    duration_ms: u32,
    info: u32,
}

#[cfg(target_pointer_width = "64")]
const _: () = assert!(size_of::<Header>() == 88);

/// Sends a command with `data` for the device.
pub(super) fn send(
    device: &File,
    command: &[u8],
    data: &mut [u8],
    limit: Duration,
) -> Result<(), CommandError> {
    execute(device, command, data, TO_DEVICE, limit)
}

/// Sends a command, and stores the device's answer in `data`.
pub(super) fn receive(
    device: &File,
    command: &[u8],
    data: &mut [u8],
    limit: Duration,
) -> Result<(), CommandError> {
    execute(device, command, data, FROM_DEVICE, limit)
}

fn execute(
    device: &File,
    command: &[u8],
    data: &mut [u8],
    direction: i32,
    limit: Duration,
) -> Result<(), CommandError> {
    let mut sense = [0; SENSE_BYTES];
    let mut header = Header {
        interface_id: i32::from(b'S'),
        direction,
        command_bytes: command.len() as u8,
        sense_bytes_max: SENSE_BYTES as u8,
        vectors: 0,
        data_bytes: u32::try_from(data.len()).map_err(|_| CommandError::Other("too much data".to_owned()))?,
        data: data.as_mut_ptr().cast(),
        command: command.as_ptr(),
        sense: sense.as_mut_ptr(),
        timeout_ms: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
        flags: 0,
        pack_id: 0,
        user: std::ptr::null_mut(),
        status: 0,
        masked_status: 0,
        message_status: 0,
        sense_bytes: 0,
        host_status: 0,
        driver_status: 0,
        residual: 0,
        duration_ms: 0,
        info: 0,
    };

    // SAFETY: SG_IO reads and writes one sg_io_hdr, and `Header` has that layout. Its three buffers
    // have the stated lengths, and live until the call returns. The kernel writes only to the
    // mutable ones. A device that knows no such request answers with an error and touches nothing.
    unsafe { ioctl(device, Updater::<SG_IO, Header>::new(&mut header)) }
        .map_err(|errno| CommandError::System(errno.into()))?;
    check_status(header.status, header.host_status, &sense)
}

fn check_status(status: u8, host_status: u16, sense: &[u8; SENSE_BYTES]) -> Result<(), CommandError> {
    // Sense data has a fixed format (0x70, 0x71) or a descriptor format (0x72, 0x73). They keep the sense
    // key and the additional sense code at different offsets.
    let (key, code) = match sense[0] & 0x7f {
        0x70 | 0x71 => (sense[2] & 0xf, sense[12]),
        0x72 | 0x73 => (sense[1] & 0xf, sense[2]),
        _ => (0, 0),
    };

    // Status 0 is GOOD, 0x18 is RESERVATION CONFLICT, and 0x02 is CHECK CONDITION.
    match (status, key) {
        (0, _) if host_status == 0 => Ok(()),
        (0x18, _) => Err(CommandError::Conflict),
        (0x02, ILLEGAL_REQUEST) if code == UNIT_NOT_SUPPORTED => {
            Err(CommandError::Other("the target has no such LUN".to_owned()))
        }
        (0x02, ILLEGAL_REQUEST) => Err(CommandError::Unsupported),
        (0x02, UNIT_ATTENTION) => Err(CommandError::Attention),
        (status, key) => Err(CommandError::Other(format!(
            "status {status:#04x}, sense key {key}, transport {host_status:#06x}"
        ))),
    }
}

/// An NVMe command.
#[derive(Clone, Copy)]
pub(super) struct NvmeCommand {
    pub(super) is_admin: bool,
    pub(super) opcode: u8,
    pub(super) namespace: u32,
    /// Command dwords 10 and 11.
    pub(super) words: [u32; 2],
}

/// `struct nvme_passthru_cmd` of `linux/nvme_ioctl.h`.
#[repr(C)]
#[derive(Default)]
struct Passthrough {
    opcode: u8,
    flags: u8,
    reserved: u16,
    namespace: u32,
    early_words: [u32; 2],
    metadata: u64,
    data: u64,
    metadata_bytes: u32,
    data_bytes: u32,
    words: [u32; 6],
    timeout_ms: u32,
    result: u32,
}

const _: () = assert!(size_of::<Passthrough>() == 72);

/// `NVME_IOCTL_ADMIN_CMD` and `NVME_IOCTL_IO_CMD`.
const NVME_ADMIN: Opcode = opcode::read_write::<Passthrough>(b'N', 0x41);
const NVME_IO: Opcode = opcode::read_write::<Passthrough>(b'N', 0x43);

/// One of these two requests. Unlike `Updater`, it keeps the call's result: the device's status.
struct NvmeRequest(Opcode, Passthrough);

// SAFETY: both requests read and write one nvme_passthru_cmd, and `Passthrough` has that layout.
unsafe impl Ioctl for NvmeRequest {
    type Output = IoctlOutput;
    const IS_MUTATING: bool = true;

    fn opcode(&self) -> Opcode {
        self.0
    }

    fn as_ptr(&mut self) -> *mut c_void {
        (&raw mut self.1).cast()
    }

    unsafe fn output_from_ptr(status: IoctlOutput, _: *mut c_void) -> rustix::io::Result<IoctlOutput> {
        Ok(status)
    }
}

/// Sends an NVMe command. The opcode determines whether `data` is sent, or receives the response.
pub(super) fn nvme(
    device: &File,
    command: NvmeCommand,
    data: &mut [u8],
    limit: Duration,
) -> Result<(), CommandError> {
    let passthrough = Passthrough {
        opcode: command.opcode,
        namespace: command.namespace,
        data: data.as_mut_ptr().expose_provenance() as u64,
        data_bytes: u32::try_from(data.len()).map_err(|_| CommandError::Other("too much data".to_owned()))?,
        words: [command.words[0], command.words[1], 0, 0, 0, 0],
        timeout_ms: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
        ..Passthrough::default()
    };
    let request = NvmeRequest(if command.is_admin { NVME_ADMIN } else { NVME_IO }, passthrough);

    // SAFETY: the only buffer is `data`. It has the stated length, is mutable, and lives until the
    // call returns. Callers give each command a buffer of the size that the command transfers.
    let status = unsafe { ioctl(device, request) }.map_err(|errno| CommandError::System(errno.into()))?;

    // The higher bits are hints for a retry.
    match status & 0x7ff {
        0 => Ok(()),
        0x83 => Err(CommandError::Conflict),
        // An invalid operation, an invalid field, or the other format of host identifiers.
        0x01 | 0x02 | 0x18 => Err(CommandError::Unsupported),
        status => Err(CommandError::Other(format!("NVMe status {status:#05x}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a mount would take the disk for one without APTPL, and switch APTPL off for all hosts.
    #[test]
    fn missing_lun_is_not_mistaken_for_unsupported_command() {
        const INVALID_FIELD: u8 = 0x24;
        const NO_SUCH_LUN: u8 = 0x25;
        for (format, key_at, code_at) in [(0x70, 2, 12), (0x72, 1, 2)] {
            let answer = |code| {
                let mut sense = [0; SENSE_BYTES];
                (sense[0], sense[key_at], sense[code_at]) = (format, ILLEGAL_REQUEST, code);
                check_status(0x02, 0, &sense)
            };
            assert!(matches!(answer(INVALID_FIELD), Err(CommandError::Unsupported)));
            assert!(matches!(answer(NO_SUCH_LUN), Err(CommandError::Other(_))));
        }
    }
}
