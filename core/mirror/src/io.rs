//! The mirror's interface to its platform: the settings, and the queue of disk and network requests.
//!
//! Every component queues its requests through `Io`. The platform drains them with `Mirror::next_output`.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::num::NonZeroU64;

use ostrakon_core::format::is_whole;
use ostrakon_core::session::handshake::Entropy;
use ostrakon_core::store::SeatNumber;
use ostrakon_core::{BlockNo, DiskError, DiskRequest, Duration, IoId, SuperBlock};

use crate::blocks::{Codec, blocks_in, store};
use crate::message::{Body, Message, Ticket, UndoPolicy};
use crate::regions::RegionMap;
use crate::rules::Rules;

/// One host's mirror configuration.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Identifies the mirror, and encodes its metadata blocks.
    pub codec: Codec,
    /// The volume's superblock. It need not be the latest one.
    pub state: SuperBlock,
    /// Which of the two hosts this is. Seat 2 connects to seat 1.
    pub seat: SeatNumber,
    /// Where this host listens for its peer.
    pub addr: SocketAddr,
    /// The platform completes or fails each disk request within this time.
    pub write_time_max: Duration,
    /// The node's failure-detection time. The link's timeouts grow with it.
    pub silence_max: Duration,
    /// How long after the peer falls silent the platform may take to detect a local network failure.
    pub cut_off_delay: Duration,
    /// In-sync replicas are compared in full once per period.
    pub scrub_period: Duration,
    /// What the operator allows when this host's undo file fails.
    pub undo_policy: UndoPolicy,
    /// [`Rules::ALL`], except in tests.
    pub rules: Rules,
}

/// The link timeout at the default failure-detection time, and below it.
const LINK_TIMEOUT_MIN: Duration = Duration::from_millis(800);
const SILENCE_DEFAULT: Duration = Duration::from_millis(1_500);

/// How much the peer timeout exceeds the link timeout.
///
/// A dead link also stalls requests, and must be recognized first. Only then does the leader delay its
/// claim on the witness, in case its own network has failed.
const PEER_MARGIN: Duration = Duration::from_millis(200);

impl Settings {
    /// The link is dead if nothing arrives for this long. Store requests wait meanwhile, so half of their
    /// timeout is left for going standalone. No safety rule depends on it, and the hosts need not agree.
    pub(crate) fn link_timeout(&self) -> Duration {
        // Scale in proportion to `silence_max`, so that `SILENCE_DEFAULT` gives `LINK_TIMEOUT_MIN`.
        let scaled = self.silence_max.0.saturating_mul(LINK_TIMEOUT_MIN.0) / SILENCE_DEFAULT.0;
        Duration(scaled.min(self.write_time_max.0 / 2)).max(LINK_TIMEOUT_MIN)
    }

    pub(crate) fn link_timeout_growth(&self) -> Duration {
        Duration(self.link_timeout().0 - LINK_TIMEOUT_MIN.0)
    }

    /// The part of `cut_off_delay` that a longer link timeout has not already covered.
    pub(crate) fn remaining_cut_off_delay(&self) -> Duration {
        Duration(self.cut_off_delay.0.saturating_sub(self.link_timeout_growth().0))
    }

    /// How long the peer may take for a request or a handshake.
    pub fn peer_timeout(&self) -> Duration {
        self.link_timeout() + PEER_MARGIN
    }

    pub(crate) fn is_intact(&self, at: u64, block: &[u8]) -> bool {
        is_whole(block, BlockNo(at), &self.state.volume, self.codec.checksum)
    }
}

/// A disk or file that a host uses.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Device {
    /// The local replica.
    #[doc(alias = "replica")]
    Copy,
    /// The witness, which both hosts share.
    Witness,
    /// The replica's sparse undo file, which needs no opening. Unwritten blocks read as zeros. A write to
    /// [`UNDO_HEADER`](crate::blocks::UNDO_HEADER) discards all other blocks, and zeros there remove the
    /// file.
    Undo,
}

/// Tells the exports of different abandoned histories apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ExportName {
    /// The replica's last revision.
    pub revision: u64,
    /// Derived from its branch and its last log record.
    pub id: u64,
}

/// The result of an [`Output::Verify`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Verification {
    /// Each page is the one that the store links to.
    Intact,
    /// This page is not, or this checkpoint record is lost.
    Corrupt(BlockNo),
    /// The store could not be read.
    Failed,
}

/// A request to the platform.
#[derive(Debug)]
pub enum Output {
    /// A request for a device, with the bytes of a write.
    Transfer(Device, DiskRequest, Vec<u8>),
    /// Close the replica, and reopen it once no earlier write can still reach the disk.
    Reopen,
    /// Durably export the replica's keys, and then call [`Mirror::handle_exported`](crate::Mirror). The
    /// store's blocks do not change meanwhile.
    Export(ExportName),
    /// Check the pages of the replica's store, and then call [`Mirror::handle_verified`](crate::Mirror). The
    /// store keeps running.
    Verify {
        /// The pages of earlier checkpoints are skipped.
        first_checkpoint: u64,
    },
    /// Connect to the peer, unless an attempt is in progress.
    Connect(SocketAddr),
    /// Close the link.
    Disconnect,
    /// Send this on the link.
    Send(Message),
    /// Complete a disk request of the `Mount`. A read carries its data.
    #[doc(alias = "completion")]
    Answer(IoId, Result<Option<Vec<u8>>, DiskError>),
}

/// Tags an I/O id as the store's, so that the platform uses its fast path for the replica.
///
/// The top byte of an id names its owner, and the bits of `ID_MASK` number the request.
const BACKEND_TAG: u32 = 4 << 24;
const ID_MASK: u32 = (1 << 24) - 1;

const _: () = assert!(IoId(BACKEND_TAG | ID_MASK).is_of_backend());

/// The context that all components share, including the requests that the platform has yet to fetch.
#[derive(Debug)]
pub(crate) struct Io {
    pub(crate) settings: Settings,
    /// Maps the store's blocks to the bits of the write-intent bitmap.
    pub(crate) regions: RegionMap,
    pub(crate) entropy: Entropy,
    pub(crate) outputs: VecDeque<Output>,
    last_ticket: Ticket,
}

impl Io {
    pub(crate) fn new(settings: Settings, entropy: Entropy) -> Self {
        Self {
            regions: RegionMap::of(store(&settings.state.geometry)),
            entropy,
            settings,
            outputs: VecDeque::new(),
            last_ticket: 0,
        }
    }

    pub(crate) const fn rules(&self) -> Rules {
        self.settings.rules
    }

    pub(crate) fn random_id(&mut self) -> NonZeroU64 {
        NonZeroU64::new(u64::from_le_bytes(self.entropy.draw().as_chunks().0[0])).unwrap_or(NonZeroU64::MIN)
    }

    /// A new number, by which a reply or a completion is matched with its request.
    pub(crate) const fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        self.last_ticket
    }

    fn transfer(
        &mut self,
        device: Device,
        bytes: Vec<u8>,
        request: impl Fn(IoId, Duration) -> DiskRequest,
    ) -> IoId {
        let owner = if device == Device::Witness { 0 } else { BACKEND_TAG };
        let id = IoId(owner | self.ticket() as u32 & ID_MASK);
        let request = request(id, self.settings.write_time_max);
        self.outputs.push_back(Output::Transfer(device, request, bytes));
        id
    }

    pub(crate) fn read(&mut self, device: Device, first: BlockNo, count: u32) -> IoId {
        self.transfer(device, Vec::new(), |id, limit| DiskRequest::Read {
            id,
            first,
            count,
            limit,
        })
    }

    pub(crate) fn write(&mut self, device: Device, first: BlockNo, bytes: Vec<u8>, durable: bool) -> IoId {
        let count = blocks_in(&bytes);
        self.transfer(device, bytes, |id, limit| DiskRequest::Write {
            id,
            first,
            count,
            durable,
            limit,
        })
    }

    pub(crate) fn flush(&mut self, device: Device) -> IoId {
        self.transfer(device, Vec::new(), |id, limit| DiskRequest::Flush { id, limit })
    }

    pub(crate) fn send(&mut self, body: Body) {
        self.outputs.push_back(Output::Send(Message(body)));
    }

    pub(crate) fn complete(&mut self, id: IoId, outcome: Result<Option<Vec<u8>>, DiskError>) {
        self.outputs.push_back(Output::Answer(id, outcome));
    }
}
