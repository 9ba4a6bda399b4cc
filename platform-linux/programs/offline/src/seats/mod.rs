//! Reads and assigns the two *seats* of a volume without fencing. Only a seat's holder may lead.
//!
//! Without a fence, a deposed leader may still write. So each seat owns two of the store's four sets of
//! per-leader blocks, and the hosts never write the same set (F1 in `docs/internals/store-without-fence.md`).
//! A set's epoch record ([`Marker`]) has two copies, and holds the seat's host and a
//! [generation](ostrakon_core::store) number. Two more blocks per seat, the *name* and the *door*, decide its
//! first claim: see `claim`.

mod claim;
#[cfg(test)]
mod tests;

use std::fmt;

use ostrakon_core::store::rules::{Marker, MarkerCopies, MarkerWrites, Markers, Rules, SEAT_TURNS, TURNS};
use ostrakon_core::store::tools::{Codec, Placed};
use ostrakon_core::store::{SeatHolder, SeatNumber};
use ostrakon_core::{BlockNo, HostId};
use ostrakon_linux_shim::entropy;

use super::Volume;
use super::exclusive::{Write, write_all};
use super::store::{Source, StoreError};
use claim::Claim;

type Result<T> = std::result::Result<T, StoreError>;

/// Who has a seat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeatOwner {
    /// The next host that mounts with this seat gets it.
    Nobody,
    Host(SeatHolder),
    /// A claim or a handover was interrupted, or is in progress.
    Unsettled,
}

impl SeatOwner {
    /// The name under which `host` holds this seat, if it does. A seat that was claimed without a machine
    /// ID belongs to its address, so it survives the creation of `/etc/machine-id`.
    pub fn name_of(self, host: SeatHolder) -> Option<SeatHolder> {
        [host, SeatHolder::new(HostId(0), host.addr)]
            .into_iter()
            .find(|&name| self == Self::Host(name))
    }
}

impl fmt::Display for SeatOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nobody => f.write_str("no host yet"),
            Self::Host(holder) => write!(f, "{} on machine {}", holder.addr, holder.host),
            Self::Unsettled => f.write_str("no host (its assignment is incomplete)"),
        }
    }
}

/// A random number that each process writes to its seat's name block, before its first write to the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Signature(pub u64);

/// The seats of a store, as they were read.
pub struct Seats<'a> {
    source: &'a Source<'a>,
    epoch_records: Markers<SeatHolder>,
}

/// The indices of the sets of per-leader blocks that belong to a seat.
fn block_sets(seat: SeatNumber) -> std::ops::Range<u64> {
    seat.index() * SEAT_TURNS..(seat.index() + 1) * SEAT_TURNS
}

/// A seat's blocks: the copies of its two epoch records, its name block and its door block.
fn blocks_of(seat: SeatNumber) -> impl Iterator<Item = u64> {
    let epoch_records = block_sets(seat).flat_map(Codec::seat_marker_blocks);
    epoch_records.chain(Codec::claim_blocks(seat))
}

/// Content for the name block, which is encoded like an epoch record.
fn random_name(holder: SeatHolder) -> Marker<SeatHolder> {
    Marker {
        number: u64::from_ne_bytes(entropy::bytes()) >> 2,
        host: Some(holder),
    }
}

impl<'a> Seats<'a> {
    /// The store must have seats.
    pub fn read(source: &'a Source<'a>) -> Result<Self> {
        let mut seats = Self {
            source,
            epoch_records: Markers::default(),
        };
        for block_set in 0..TURNS {
            let [first, second] = Codec::seat_marker_blocks(block_set).map(|at| seats.block(at));
            seats.epoch_records[block_set as usize] = [first?, second?];
        }
        Ok(seats)
    }

    /// Who has each seat. `None` if the volume uses fencing, or is replicated.
    pub fn owners(volume: &Volume) -> Result<Option<[SeatOwner; 2]>> {
        if !volume.state().geometry.has_seats() || volume.mirror().is_some() {
            return Ok(None);
        }
        let source = Source::open(volume)?;
        let seats = Seats::read(&source)?;
        let [one, two] = SeatNumber::ALL.map(|seat| seats.owner(seat));
        Ok(Some([one?, two?]))
    }

    fn block(&self, at: u64) -> Result<Option<Marker<SeatHolder>>> {
        Ok(self.source.codec.read_seat_marker(&self.source.read(at)?, at))
    }

    fn write(&self, at: u64, record: Marker<SeatHolder>, write: &mut Write<'_>) -> Result<()> {
        let (at, block) = self.source.codec.seat_marker(at, record);
        Ok(write_all(
            self.source.volume,
            [(self.source.volume_block(at), block)],
            write,
        )?)
    }

    /// The host in each valid copy of a seat's epoch records.
    fn recorded_hosts(&self, seat: SeatNumber) -> impl Iterator<Item = Option<SeatHolder>> {
        block_sets(seat).flat_map(|block_set| {
            self.epoch_records[block_set as usize]
                .into_iter()
                .flatten()
                .map(|copy| copy.host)
        })
    }

    /// The door is open while its block is valid and names no host. Only then can a first claim succeed.
    fn is_door_open(&self, seat: SeatNumber) -> Result<bool> {
        let [_, door] = Codec::claim_blocks(seat);
        Ok(self.block(door)?.is_some_and(|door| door.host.is_none()))
    }

    pub fn owner(&self, seat: SeatNumber) -> Result<SeatOwner> {
        if let Some(holder) = self.recorded_hosts(seat).flatten().next() {
            let has_seat = Rules::ALL.has_seat(seat.index(), holder, &self.epoch_records);
            return Ok(if has_seat {
                SeatOwner::Host(holder)
            } else {
                SeatOwner::Unsettled
            });
        }

        // No record names a host. If the door is closed, a claim has begun but recorded no winner.
        Ok(if self.is_door_open(seat)? {
            SeatOwner::Nobody
        } else {
            SeatOwner::Unsettled
        })
    }

    /// Each block of a seat, with its block number. The content is `None` if it is invalid.
    pub fn blocks(&self, seat: SeatNumber) -> Result<Vec<(BlockNo, Option<Marker<SeatHolder>>)>> {
        let blocks = blocks_of(seat).map(|at| Ok((self.source.volume_block(at), self.block(at)?)));
        blocks.collect()
    }

    /// The hosts that may still write for a seat, as far as the device names them.
    pub fn writers(&self, seat: SeatNumber) -> Result<Vec<SeatHolder>> {
        let named = match self.owner(seat)? {
            SeatOwner::Host(holder) => return Ok(vec![holder]),
            _ => self
                .blocks(seat)?
                .into_iter()
                .filter_map(|(_, block)| block?.host),
        };

        let mut hosts = Vec::new();
        for host in named {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        Ok(hosts)
    }

    /// The signature of the process that last used a seat.
    pub fn signature(&self, seat: SeatNumber) -> Result<Option<Signature>> {
        let [name, _] = Codec::claim_blocks(seat);
        Ok(self.block(name)?.map(|name| Signature(name.number)))
    }

    /// Writes a new signature. The door must be closed, so that overwriting the name can only make a late
    /// claim lose.
    pub fn sign(&self, seat: SeatNumber, holder: SeatHolder, write: &mut Write<'_>) -> Result<Signature> {
        let [at, _] = Codec::claim_blocks(seat);
        let name = random_name(holder);
        self.write(at, name, write).map(|()| Signature(name.number))
    }

    /// Claims a free seat. Returns `false` if another host has interfered.
    pub fn claim(&self, seat: SeatNumber, holder: SeatHolder, write: &mut Write<'_>) -> Result<bool> {
        let mut claimant = Claimant {
            seats: self,
            seat,
            name: random_name(holder),
            write,
        };
        let has_won = Claim::run(&mut claimant)?;
        // Only the winner writes the epoch records. If it crashes first, the door is closed and no host is
        // recorded, so the seat needs a handover (F1).
        if has_won {
            self.write_holder(seat, Some(holder), write)?;
        }
        Ok(has_won)
    }

    /// Gives a seat to another host. No write of the old host may have landed since the seats were read (F2).
    pub fn hand_over(&self, seat: SeatNumber, holder: SeatHolder, write: &mut Write<'_>) -> Result<()> {
        let [_, door] = Codec::claim_blocks(seat);
        let host = Some(holder);
        // The door is closed first. Otherwise another host could still win the first claim of an unused seat,
        // and overwrite the records below (F1).
        self.write(door, Marker { number: 0, host }, write)?;
        self.write_holder(seat, host, write)
    }

    /// Reassigns both seats, while no voter runs. A seat without a holder is free for its first claim.
    pub(super) fn reassign_all(
        &self,
        holder: impl Fn(SeatNumber) -> Option<SeatHolder>,
        write: &mut Write<'_>,
    ) -> Result<()> {
        for (seat, host) in SeatNumber::ALL.map(|seat| (seat, holder(seat))) {
            // The door comes last, so that a freed seat cannot be claimed while its records still change.
            self.write_holder(seat, host, write)?;
            for at in Codec::claim_blocks(seat) {
                self.write(at, Marker { number: 0, host }, write)?;
            }
        }
        Ok(())
    }

    /// Records `host` in both copies of each of the seat's epoch records.
    fn write_holder(&self, seat: SeatNumber, host: Option<SeatHolder>, write: &mut Write<'_>) -> Result<()> {
        for block_set in block_sets(seat) {
            let old = &self.epoch_records[block_set as usize];
            let mut blocks = Codec::seat_marker_blocks(block_set);
            // The generation number is kept, because a deposed leader on the other seat detects its successor
            // by it (F1).
            let record = match host {
                Some(holder) => Rules::ALL.handed_over(old, holder),
                None => Rules::ALL
                    .marker_number(old)
                    .map(|number| Marker { number, host }),
            };
            let record = record.ok_or(StoreError::NeedsRepair(self.source.volume_block(blocks[0])))?;

            // An invalid copy is written first, so that a torn write always leaves a valid one (F3).
            if Rules::ALL.marker_writes(old) == MarkerWrites::Backward {
                blocks.reverse();
            }
            for at in blocks {
                self.write(at, record, write)?;
            }
        }
        Ok(())
    }

    /// The highest generation in any valid epoch record.
    pub(super) fn highest_generation(&self) -> u64 {
        let number = |copies: &MarkerCopies<SeatHolder>| Rules::ALL.marker_number(copies);
        self.epoch_records.iter().filter_map(number).max().unwrap_or(0)
    }

    /// Valid replacements for all seat blocks, with at least this generation. Each seat keeps its host.
    pub(super) fn repaired(&self, generation: u64) -> Result<Vec<Placed>> {
        let number = generation.max(self.highest_generation());
        let mut blocks = Vec::new();
        for seat in SeatNumber::ALL {
            let holder = self.recorded_hosts(seat).flatten().next();
            for at in blocks_of(seat) {
                let host = self.block(at)?.map_or(holder, |valid| valid.host);
                blocks.push(self.source.codec.seat_marker(at, Marker { number, host }));
            }
        }
        Ok(blocks)
    }
}

/// The disk I/O of one host's claim.
struct Claimant<'a, 'b> {
    seats: &'a Seats<'a>,
    seat: SeatNumber,
    name: Marker<SeatHolder>,
    write: &'a mut Write<'b>,
}

impl claim::Blocks for Claimant<'_, '_> {
    type Error = StoreError;

    fn write_name(&mut self) -> Result<()> {
        let [name, _] = Codec::claim_blocks(self.seat);
        self.seats.write(name, self.name, self.write)
    }

    fn has_own_name(&mut self) -> Result<bool> {
        let [name, _] = Codec::claim_blocks(self.seat);
        Ok(self.seats.block(name)? == Some(self.name))
    }

    fn close_door(&mut self) -> Result<()> {
        let [_, door] = Codec::claim_blocks(self.seat);
        self.seats.write(door, self.name, self.write)
    }

    fn is_door_open(&mut self) -> Result<bool> {
        self.seats.is_door_open(self.seat)
    }
}
