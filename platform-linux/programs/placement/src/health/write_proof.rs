//! Repeats the proof that a standby shares its leader's disk. Core proves that only once per mount, and a
//! storage migration can copy the disk later.
//!
//! While a standby asks for it, the leader follows its own writes with a numbered *marker* in two free
//! blocks. A [`LAST_MARKER`] request has no body. The response is the newest durable marker, or empty.
//! The standby then reads both blocks. `marker_server` adds a final marker before a planned stop.
//!
//! A false alarm would cost the cluster its standby, so the disk counts as a copy only if nothing else
//! explains the missing marker:
//!
//! | explanation | excluded because |
//! |---|---|
//! | A read overlapped a write | Two reads, a pause apart, returned the same bytes |
//! | A successor has replaced the marker | The superblock, read afterwards, still names the marker's leader |
//! | A deposed leader's write landed late | It reads the superblock before each write, so it can spoil only one block |
//! | This leader's failed write landed late | After a failure, it writes no marker for `io-timeout` |
//!
//! The leader writes a marker at most every 0.4 s. The finding ends when the disk shows a marker or a newer
//! superblock. A standby that has lost its leader finishes a running search, for at most `io-timeout`,
//! before it becomes a candidate.

use std::thread;

use ostrakon_core::format::wire::{Command, RequestId, Status};
use ostrakon_core::platform::earliest;
use ostrakon_core::{Ballot, BlockNo, Duration, Event, Instant, Rid, SuperBlock, Term};
use ostrakon_host::{DeviceHandle, HostEvent, Orders};
use ostrakon_linux_shim::disk::{AlignedBuffer, DeviceFile};
use ostrakon_offline::{is_free_block, superblock_of};

use crate::VoterMount;
use crate::background::Background;

/// Far from the first command codes, which a firmware leader may use for its own service.
pub(crate) const LAST_MARKER: Command = Command(0xf111);

const BLOCKS: [BlockNo; 2] = [BlockNo(52), BlockNo(56)];

/// The shortest time between two markers, and between two requests. It is a little less than the roster's
/// poll interval, so that neither needs a timer.
const INTERVAL: Duration = Duration::from_millis(400);

/// The time between two markers on an idle volume, while a service writes to other disks.
const SERVICE_INTERVAL: Duration = Duration::from_secs(10);

const REREAD_PAUSE: std::time::Duration = std::time::Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Marker {
    pub(super) leader: Ballot,
    pub(super) number: u64,
}

impl Marker {
    /// Also the version of the encoding.
    const MAGIC: [u8; 8] = *b"OSTRMRK1";

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let numbers = [self.leader.term.0, self.leader.rid.value(), self.number];
        [&Self::MAGIC, numbers.map(u64::to_le_bytes).as_flattened()].concat()
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let &[Self::MAGIC, term, rid, number, ..] = bytes.as_chunks().0 else {
            return None;
        };
        let leader = Ballot {
            term: Term(u64::from_le_bytes(term)),
            rid: Rid::new(u64::from_le_bytes(rid))?,
        };
        let number = u64::from_le_bytes(number);
        Some(Self { leader, number })
    }

    /// The superblock, if it names this marker's leader and leaves the blocks free.
    fn superblock(self, device: &DeviceFile) -> Option<SuperBlock> {
        let state = superblock_of(device).ok()?;
        let has_room = BLOCKS.iter().all(|&block| is_free_block(&state.geometry, block));
        (has_room && state.server == Some(self.leader)).then_some(state)
    }

    /// `None` unless both copies are durable.
    fn write(self, device: &DeviceFile) -> Option<Self> {
        let bytes = self.to_bytes();
        let mut buffer = AlignedBuffer::blocks(1);
        buffer.bytes_mut().fill(0);
        buffer.bytes_mut()[..bytes.len()].copy_from_slice(&bytes);

        for block in BLOCKS {
            self.superblock(device)?;
            device.write_at(block, buffer.bytes(), true).ok()?;
        }
        Some(self)
    }

    /// Looks for this marker, or a later one of its leader. `None` if the result proves nothing.
    fn search(self, device: &DeviceFile) -> Option<Proof> {
        let mut buffer = AlignedBuffer::blocks(1);
        let mut contents = Vec::new();
        for block in BLOCKS.repeat(2) {
            if contents.len() == BLOCKS.len() {
                thread::sleep(REREAD_PAUSE);
            }
            device.read_at(block, buffer.bytes_mut()).ok()?;
            let found = Self::parse(buffer.bytes());
            if found.is_some_and(|found| found.leader == self.leader && found.number >= self.number) {
                return Some(Proof::Shared);
            }
            contents.push(buffer.bytes().to_vec());
        }

        let (first, second) = contents.split_at(BLOCKS.len());
        let seq = self.superblock(device)?.seq;
        (first == second).then_some(Proof::Copied { seq })
    }
}

/// What a standby's disk has shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proof {
    Shared,
    /// The disk lacks a durable write. `seq` is that of its superblock.
    Copied {
        seq: u64,
    },
}

/// Both sides of the proof, for one mount.
#[derive(Debug)]
pub(super) struct WriteProof {
    device: DeviceHandle,
    io_timeout: Duration,

    writing: Background<Option<Marker>>,
    /// The number of the last marker that was begun, and the count of data writes that it covers.
    number: u64,
    covered_writes: Option<u64>,
    /// The earliest time of the next marker.
    write_at: Instant,
    /// Until when a failed write may still land. Not even a final marker is written before then.
    quiet_at: Instant,

    asked: Option<RequestId>,
    answered: Option<RequestId>,
    ask_at: Instant,
    /// The leader's newest marker, until its search begins.
    heard: Option<Marker>,
    /// The last marker that the disk has shown.
    found: Option<Marker>,
    searching: Background<Option<(Marker, Proof)>>,
    /// When the running search stops delaying an election.
    search_deadline: Instant,
}

impl WriteProof {
    pub(super) fn new(device: DeviceHandle, io_timeout: Duration, orders: &Orders) -> Self {
        Self {
            device,
            io_timeout,
            writing: Background::new(orders.clone()),
            number: 0,
            covered_writes: None,
            write_at: Instant(0),
            quiet_at: Instant(0),
            asked: None,
            answered: None,
            ask_at: Instant(0),
            heard: None,
            found: None,
            searching: Background::new(orders.clone()),
            search_deadline: Instant(0),
        }
    }

    /// Returns whether the event is the response to our request.
    pub(super) fn handle_event(&mut self, event: &HostEvent) -> bool {
        match *event {
            HostEvent::Mount(Event::Connected { .. }) => self.ask_at = Instant(0),
            HostEvent::Mount(Event::Answered { id, status, .. }) if self.asked == Some(id) => {
                self.asked = None;
                self.answered = (status == Status::Ok).then_some(id);
                if status == Status::UnknownCommand {
                    // This leader does not know the request, so stop asking.
                    self.ask_at = Instant::NEVER;
                }
                return true;
            }
            _ => {}
        }
        false
    }

    /// The standby's side: returns a new result. Call this before any request is submitted to the mount.
    pub(super) fn receive(&mut self, now: Instant, mount: &VoterMount) -> Option<Proof> {
        let result = self.searching.take().flatten();
        if let Some((marker, Proof::Shared)) = result {
            self.found = Some(marker);
        }

        let answer = self.answered.take().map(|id| mount.answer(id));
        if let Some(marker) = answer.and_then(Marker::parse) {
            self.heard = Some(marker);
        }

        // Until a marker is found, each response starts another search.
        if !self.searching.is_busy()
            && let Some(marker) = self.heard.take()
            && self.found != Some(marker)
        {
            self.search_deadline = now + self.io_timeout;
            let device = self.device.clone();
            self.searching
                .begin(move || Some((marker, device.with(|device| marker.search(device))?)));
        }
        result.map(|(_, proof)| proof)
    }

    /// Whether the leader is gone, and the search for its last marker has yet to end.
    pub(super) fn delays_election(&self, now: Instant, mount: &VoterMount) -> bool {
        self.searching.is_busy() && now < self.search_deadline && mount.connected_to().is_none()
    }

    /// Makes the next request due, because the leader may have knocked.
    pub(super) const fn ask_now(&mut self) {
        self.ask_at = Instant(0);
    }

    /// Asks the leader for its marker, or writes one as leader. `has_service` means that this host runs a
    /// program or a hook. Returns when the event loop must next run.
    pub(super) fn turn(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        has_service: bool,
    ) -> Option<Instant> {
        self.write_marker(now, mount, has_service);
        let stop_at = mount.service().board().announce_final_marker(now);

        // A connection with an address is one to a leader on another node.
        let follows = matches!(mount.connected_to(), Some((_, Some(_))));
        if follows && self.asked.is_none() && now >= self.ask_at {
            self.asked = mount.submit_admin(LAST_MARKER, &[]);
            if self.asked.is_some() {
                self.ask_at = now + INTERVAL;
                return Some(now);
            }
        }

        let search_deadline = self.delays_election(now, mount).then_some(self.search_deadline);
        earliest(&[stop_at, search_deadline])
    }

    fn write_marker(&mut self, now: Instant, mount: &mut VoterMount, has_service: bool) {
        let leader = mount.writes_until(now).map(|(ballot, _)| ballot);
        let server = mount.service().board().marker_server();
        match self.writing.take() {
            Some(Some(marker)) => {
                server.durable = Some(marker).filter(|marker| leader == Some(marker.leader))
            }
            // The write has failed, but may still land. The next marker must wait for that, and is due then.
            Some(None) => {
                self.covered_writes = None;
                self.quiet_at = now + self.io_timeout;
            }
            None => {}
        }

        let Some(leader) = leader.filter(|_| now >= self.quiet_at) else {
            return server.skip_final_marker(now);
        };
        let writes = Some(self.device.data_writes());
        // The newest marker can be the final one, unless a service may have written to other disks.
        let is_durable = server.durable
            == Some(Marker {
                leader,
                number: self.number,
            });
        if is_durable && writes == self.covered_writes && !has_service {
            server.offer_as_final(self.number);
        }

        let is_overdue = has_service && now.since(self.write_at) >= SERVICE_INTERVAL;
        let is_due =
            server.is_wanted && now >= self.write_at && (writes != self.covered_writes || is_overdue);
        if self.writing.is_busy() || !(is_due || server.is_final_marker_due()) {
            return;
        }

        self.covered_writes = writes;
        self.write_at = now + INTERVAL;
        self.number += 1;
        server.is_wanted = false;
        server.offer_as_final(self.number);
        let marker = Marker {
            leader,
            number: self.number,
        };
        let device = self.device.clone();
        self.writing
            .begin(move || device.with(|device| marker.write(device)));
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_linux_shim::disk::Access;

    use super::*;

    #[test]
    fn unreadable_blocks_or_superblock_prove_nothing_and_are_not_written() {
        let leader = Ballot {
            term: Term(1),
            rid: Rid::new(2).unwrap(),
        };
        let marker = Marker { leader, number: 3 };

        // The first file ends before the marker's blocks.
        for blocks in [40, 256] {
            let file = tempfile::NamedTempFile::new().unwrap();
            file.as_file().set_len(blocks * 4096).unwrap();
            let device = DeviceFile::open(file.path(), Access::ReadWrite).unwrap();

            assert_eq!(marker.write(&device), None);
            assert_eq!(marker.search(&device), None);
        }
    }

    #[test]
    fn marker_keeps_its_encoding() {
        let leader = Ballot {
            term: Term(1),
            rid: Rid::new(2).unwrap(),
        };
        let marker = Marker { leader, number: 3 };
        let bytes = b"OSTRMRK1\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0";

        assert_eq!(marker.to_bytes(), bytes);
        assert_eq!(Marker::parse(bytes), Some(marker));
        for other in [&bytes[..31], &[0; 32], &[]] {
            assert_eq!(Marker::parse(other), None);
        }
    }
}
