//! Clients that write to the shared disk themselves, and their entries in the image.
//!
//! An entry is *registered* before its client's first request, *quarantined* when the client is lost, and
//! *confirmed* after its fence or release. Only when its last write has landed are its resources reclaimed.

use core::net::{IpAddr, Ipv6Addr};

use zerocopy::little_endian::U64;
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::format::LogEntry;
use crate::format::ids::{BootId, HostId, Rid};
use crate::platform::time::Duration;

pub(super) const ENTRY_BYTES: usize = size_of::<Entry>();

/// Only in a request: the client promises that it issues no more writes.
pub(super) const RELEASED: u8 = 3;

/// The low bits of an entry's last byte are its stage, and the others the *step* of its write time.
const STAGE_BITS: u32 = 2;
const STAGE_MASK: u8 = (1 << STAGE_BITS) - 1;

/// The write time of this step. It doubles in four steps, from 2.5 s to more than a day. Step 0 has none.
const fn write_time_of(step: u8) -> Duration {
    if step == 0 {
        return Duration::ZERO;
    }
    let halves = (4 + step as u64 % 4) << (step / 4);
    Duration::from_millis(500 * halves)
}

/// How far a fenced client is from losing its resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FenceStage {
    /// The client may make requests.
    Registered = 0,
    /// The client is lost, and may still write.
    Quarantined = 1,
    /// The client is fenced, or has ended. The leader waits for its last write.
    Confirmed = 2,
}

/// A client that is fenced before its resources are reclaimed. It has reported its own identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FencedClient {
    /// Its node ID.
    pub rid: Rid,
    /// The address of its host.
    pub address: IpAddr,
    /// Its machine, or 0.
    pub host: HostId,
    /// The boot of that machine, or all 0.
    pub boot: BootId,
    /// Its stage.
    pub stage: FenceStage,
    /// How long a write to its own disks can take to land, rounded up. Zero if it has stated no time. A leader
    /// waits at least for its own [`write_time_max`](crate::Config::write_time_max).
    pub write_time: Duration,
    /// Whether to fence it now. This is false unless the leader hears another voter, so that a leader which
    /// has lost its own network does not power off its clients. It is also false for one recovery time after
    /// a gap in that contact, and after a change of leader.
    pub is_fence_due: bool,
}

/// An entry of the table, or a request to change one.
#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct Entry {
    /// In a request, 0 stands for its sender.
    pub(super) client: U64,
    host: U64,
    boot: [u8; 16],
    address: [u8; 16],
    stage_and_step: u8,
}

impl Entry {
    /// `None` if `write_time` exceeds the last step.
    pub(super) fn registration(
        address: IpAddr,
        host: HostId,
        boot: BootId,
        write_time: Duration,
    ) -> Option<Self> {
        let step = (0..=u8::MAX >> STAGE_BITS).find(|&step| write_time_of(step) >= write_time)?;
        let address = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };

        Some(Self {
            client: U64::ZERO,
            host: host.0.into(),
            boot: boot.0,
            address: address.octets(),
            stage_and_step: step << STAGE_BITS,
        })
    }

    pub(super) fn confirmation(client: Rid) -> Self {
        Self {
            stage_and_step: FenceStage::Confirmed as u8,
            ..Self::release(Some(client))
        }
    }

    pub(super) fn release(client: Option<Rid>) -> Self {
        Self {
            client: client.map_or(0, Rid::value).into(),
            stage_and_step: RELEASED,
            ..Self::new_zeroed()
        }
    }

    /// A [`FenceStage`], or [`RELEASED`].
    pub(super) const fn stage(&self) -> u8 {
        self.stage_and_step & STAGE_MASK
    }

    pub(super) const fn set_stage(&mut self, stage: FenceStage) {
        self.stage_and_step = (self.stage_and_step & !STAGE_MASK) | stage as u8;
    }

    /// `None` if this is no valid entry of the table.
    pub(super) fn decode(&self) -> Option<FencedClient> {
        const STAGES: [FenceStage; 3] = [
            FenceStage::Registered,
            FenceStage::Quarantined,
            FenceStage::Confirmed,
        ];
        Some(FencedClient {
            rid: Rid::new(self.client.get())?,
            address: Ipv6Addr::from(self.address).to_canonical(),
            host: HostId(self.host.get()),
            boot: BootId(self.boot),
            stage: *STAGES.get(usize::from(self.stage()))?,
            write_time: write_time_of(self.stage_and_step >> STAGE_BITS),
            is_fence_due: false,
        })
    }
}

impl FencedClient {
    /// No process survives a reboot. Cloned machines may share a host ID, but not an address.
    #[doc(hidden)]
    pub fn is_of_other_boot(&self, address: IpAddr, host: HostId, boot: BootId) -> bool {
        self.host.0 != 0 && self.host == host && self.address == address && self.boot.differs_from(&boot)
    }

    /// Whether this client runs on the voter's host, and not in another boot. A host may have several addresses.
    #[doc(hidden)]
    pub fn shares_host_with(&self, voter: &LogEntry) -> bool {
        let is_same_boot = self.host == voter.host && self.boot == voter.boot && self.boot.0 != [0; 16];
        is_same_boot
            || (self.address == voter.addr.ip().to_canonical() && !self.boot.differs_from(&voter.boot))
    }
}
