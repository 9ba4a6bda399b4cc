//! `UnitPath`, through which a `Unit` sends persistent reservation commands over one path to a logical
//! unit, and its SCSI implementation. `nvme` has the other one.

use std::fmt;
use std::fs::File;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::devices;
use rustix::fs::{Mode, OFlags};

use super::cache::{self, WriteCache};
use super::command::{self, Capabilities, Held, ModeSense, ReserveIn, ReserveOut};
use super::layout::Protocol;
use super::nvme::Nvme;
use super::passthrough;

/// Size of the buffer for answers. It holds the keys of a thousand paths.
const ANSWER_BYTES: u16 = 8 + 8 * 1024;

/// Maximum attempts for a command that gets unit attentions. Each reports one pending event.
const TRIES_MAX: usize = 8;

/// LIO, Linux's SCSI target, keeps this part of a disk's world-wide name when only its vendor is changed.
const LIO_WWID_PREFIX: &str = "naa.6001405";

/// Why a command failed.
#[derive(Debug)]
pub(super) enum CommandError {
    /// The system refused to send the command: the path is down, or the user has no permission.
    System(io::Error),
    /// RESERVATION CONFLICT: for example, this path is not registered with the given key.
    Conflict,
    /// The device does not support the command, or not with these fields.
    Unsupported,
    /// The device was reset, or its reservations changed. It has now reported that, and the command
    /// can be repeated.
    Attention,
    /// Any other error.
    Other(String),
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::System(error) => write!(f, "command passthrough failed: {error}"),
            Self::Conflict => f.write_str("reservation conflict"),
            Self::Unsupported => f.write_str("the device does not support this command (illegal request)"),
            Self::Attention => f.write_str("repeated UNIT ATTENTION"),
            Self::Other(message) => f.write_str(message),
        }
    }
}

/// A path that accepts reservation commands. Each command may hang for minutes.
pub(super) trait UnitPath: fmt::Debug + Send + Sync {
    /// The kernel's name of the path.
    fn name(&self) -> String;
    /// The key of each registration.
    fn keys(&self) -> Result<Vec<u64>, CommandError>;
    /// The reservation, if there is one.
    fn held(&self) -> Result<Option<Held>, CommandError>;
    fn capabilities(&self) -> Result<Capabilities, CommandError>;
    fn reserve_out(&self, command: ReserveOut) -> Result<(), CommandError>;
    /// Makes the kernel flush a write cache that it failed to detect while unregistered. Call after
    /// registering.
    fn enable_flushes(&self) -> Result<(), String> {
        Ok(())
    }
    /// Whether the disk has a cache that the kernel does not flush. The kernel forgets a cache in
    /// each scan that fails, and it does not notice when the storage turns one on.
    fn has_unflushed_cache(&self) -> bool {
        false
    }
    /// Whether the target is Linux's LIO.
    fn is_lio(&self) -> bool {
        false
    }
}

/// The path through this device. `limit` is the per-command timeout.
pub(super) fn at(device: &BlockDevice, protocol: Protocol, limit: Duration) -> Arc<dyn UnitPath> {
    let node = DeviceNode {
        device: device.clone(),
        file: OnceLock::new(),
        limit,
    };
    match protocol {
        Protocol::Scsi => Arc::new(Scsi {
            node,
            cache: WriteCache::default(),
        }),
        Protocol::Nvme => Arc::new(Nvme(node)),
    }
}

/// The block device of a path.
#[derive(Debug)]
pub(super) struct DeviceNode {
    pub(super) device: BlockDevice,
    /// Stays open, so that the kernel does not give its number to another disk.
    file: OnceLock<File>,
    pub(super) limit: Duration,
}

impl DeviceNode {
    /// Opens the device at its first use, because even that may hang.
    pub(super) fn file(&self) -> Result<&File, CommandError> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }

        let path = self.device.number().and_then(devices::name);
        let path = path.ok_or_else(|| CommandError::Other("the path is gone".to_owned()))?;
        let opened = rustix::fs::open(&path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
        let opened = opened.map_err(|errno| CommandError::System(errno.into()))?;
        Ok(self.file.get_or_init(|| opened.into()))
    }
}

#[derive(Debug)]
struct Scsi {
    node: DeviceNode,
    cache: WriteCache,
}

impl Scsi {
    /// The device, unless the path is not running: a blocked path would queue a command until it reconnects.
    fn running(&self) -> Result<&File, CommandError> {
        match self.node.device.text("device/state") {
            Some(state) if state != "running" => Err(CommandError::Other(format!("the path is {state}"))),
            _ => self.node.file(),
        }
    }

    fn reserve_in<T>(&self, request: ReserveIn, decode: fn(&[u8]) -> Option<T>) -> Result<T, CommandError> {
        let mut answer = vec![0; usize::from(ANSWER_BYTES)];
        let bytes = request.bytes(ANSWER_BYTES);
        retry_on_attention(|| passthrough::receive(self.running()?, &bytes, &mut answer, self.node.limit))?;
        decode(&answer).ok_or_else(|| CommandError::Other("invalid response".to_owned()))
    }

    fn query_cache(&self, form: ModeSense) -> cache::CacheStatus {
        let mut answer = [0; command::CACHE_ANSWER_BYTES as usize];
        retry_on_attention(|| {
            passthrough::receive(self.running()?, form.bytes(), &mut answer, self.node.limit)
        })?;
        Ok(form.has_cache(&answer))
    }
}

impl UnitPath for Scsi {
    fn name(&self) -> String {
        self.node.device.name()
    }

    fn keys(&self) -> Result<Vec<u64>, CommandError> {
        self.reserve_in(ReserveIn::Keys, command::keys)
    }

    fn held(&self) -> Result<Option<Held>, CommandError> {
        self.reserve_in(ReserveIn::Reservation, command::reservation)
    }

    fn capabilities(&self) -> Result<Capabilities, CommandError> {
        self.reserve_in(ReserveIn::Capabilities, command::capabilities)
    }

    fn reserve_out(&self, request: ReserveOut) -> Result<(), CommandError> {
        let (bytes, mut list) = request.bytes();
        retry_on_attention(|| passthrough::send(self.running()?, &bytes, &mut list, self.node.limit))
    }

    fn enable_flushes(&self) -> Result<(), String> {
        self.cache
            .enable_flushes(&self.node.device, |form| self.query_cache(form))
    }

    fn has_unflushed_cache(&self) -> bool {
        self.cache
            .is_unflushed(&self.node.device, |form| self.query_cache(form))
    }

    fn is_lio(&self) -> bool {
        let read = |name| self.node.device.text(name).unwrap_or_default();
        read("device/vendor") == "LIO-ORG" || read("device/wwid").starts_with(LIO_WWID_PREFIX)
    }
}

fn retry_on_attention(mut command: impl FnMut() -> Result<(), CommandError>) -> Result<(), CommandError> {
    for _ in 1..TRIES_MAX {
        match command() {
            Err(CommandError::Attention) => {}
            result => return result,
        }
    }
    command()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_lio_by_vendor_or_wwid() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("device")).unwrap();
        for (vendor, wwid, is_lio) in [
            ("LIO-ORG \n", "naa.6123456d15c\n", true),
            ("OTHER   \n", "naa.6001405d15c\n", true),
            ("NETAPP  \n", "naa.600a098d15c\n", false),
        ] {
            std::fs::write(folder.path().join("device/wwid"), wwid).unwrap();
            std::fs::write(folder.path().join("device/vendor"), vendor).unwrap();
            assert_eq!(
                at(&BlockDevice::at(&folder), Protocol::Scsi, Duration::ZERO).is_lio(),
                is_lio
            );
        }
    }

    #[test]
    fn retries_on_unit_attention_up_to_limit() {
        let mut left = 3;
        let result = retry_on_attention(|| {
            left -= 1;
            if left > 0 {
                Err(CommandError::Attention)
            } else {
                Ok(())
            }
        });
        assert!(result.is_ok());
        let mut calls = 0;
        let result = retry_on_attention(|| {
            calls += 1;
            Err(CommandError::Attention)
        });
        assert!(matches!(result, Err(CommandError::Attention)) && calls == TRIES_MAX);
        assert!(matches!(
            retry_on_attention(|| Err(CommandError::Conflict)),
            Err(CommandError::Conflict)
        ));
    }
}
