//! Distributes the longest `io-timeout` (*write time*) of all voters through the leader. A successor
//! waits that long after a fence, because the disk does not record the fenced leader's own timeout.
//!
//! A [`WRITE_TIME`] request has a hash of the voter's address, and its timeout. The response is the
//! longest timeout. All three have 8 bytes, little-endian, and timeouts are in microseconds.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ostrakon_core::format::wire::{Command, RequestId, Status};
use ostrakon_core::platform::earliest;
use ostrakon_core::{Duration, Event, Instant, Mount, VolumeId};
use ostrakon_host::{HeapMemory, HostEvent, LoopExtension, Notice, Orders, Steering};
use ostrakon_linux_shim::machine;
use ostrakon_linux_shim::stderr_log::log_error;

use super::background::Background;
use super::{NodeService, StateDir};

/// Far from the first command codes, which a firmware leader may use for its own service.
pub(super) const WRITE_TIME: Command = Command(0xf10e);

/// A voter asks again after this time, to learn of voters that came later.
const ASK_INTERVAL: Duration = Duration::from_secs(10);

/// The most voters that a leader remembers.
const VOTERS_MAX: usize = 64;

/// No `io-timeout` is longer.
const TIME_MAX: Duration = Duration::from_secs(86_400);

/// The leader's table of all voters' timeouts.
#[derive(Debug, Default)]
pub(super) struct WriteTimeTable {
    /// The leader's own timeout, or the longer one while it still waits for a fenced predecessor's writes.
    own: Duration,
    /// Each voter's timeout, by address hash. A departed voter's timeout is kept, because
    /// it may come back without reaching this leader.
    voters: BTreeMap<[u8; 8], Duration>,
}

impl WriteTimeTable {
    pub(super) fn answer(&mut self, body: &[u8]) -> Option<Vec<u8>> {
        let (&address, time) = body.split_first_chunk()?;
        self.voters.insert(address, decode(time)?);
        if self.voters.len() > VOTERS_MAX {
            // Only the maximum is ever used, so the shortest timeout is the safest one to forget.
            let (&least, _) = self.voters.iter().min_by_key(|&(_, time)| time)?;
            self.voters.remove(&least);
        }
        Some(self.longest().0.to_le_bytes().to_vec())
    }

    fn longest(&self) -> Duration {
        self.voters.values().copied().fold(self.own, Ord::max)
    }
}

fn decode(bytes: &[u8]) -> Option<Duration> {
    Some(Duration(u64::from_le_bytes(bytes.try_into().ok()?))).filter(|&time| time <= TIME_MAX)
}

/// A voter's side. It survives remounts.
#[derive(Debug)]
pub struct WriteTimes {
    address_hash: u64,
    own: Duration,
    /// The longest timeout of all voters, if it exceeds ours.
    longer: Option<Duration>,
    /// The values of `longer` that were last reported, and last saved.
    reported: Option<Duration>,
    saved: Option<Duration>,
    state: StateDir,
    saving: Background<()>,
    /// The request in flight.
    asked: Option<RequestId>,
    /// A request whose response the next turn reads.
    answered: Option<RequestId>,
    next_at: Instant,
}

impl WriteTimes {
    /// Begins with the longest timeout that this voter saved before its restart.
    pub fn new(volume: VolumeId, addr: SocketAddr, own: Duration, orders: Orders) -> Self {
        let state = StateDir::of(volume, &addr.to_string());
        let saved = state.longer_write_time();
        Self {
            address_hash: machine::fnv1a(addr.to_string().as_bytes()),
            own,
            longer: saved.filter(|&time| own < time && time <= TIME_MAX),
            reported: None,
            saved,
            state,
            saving: Background::new(orders),
            asked: None,
            answered: None,
            next_at: Instant(0),
        }
    }

    fn save(&mut self) {
        self.saving.take();
        if self.saved != self.longer && !self.saving.is_busy() {
            let state = self.state.clone();
            let longer = self.longer;
            self.saved = longer;
            self.saving.begin(move || {
                if let Err(error) = state.save_longer_write_time(longer) {
                    log_error(format_args!(
                        "cannot save the other hosts' io-timeout, so this host will lose it on restart: \
                         {error}"
                    ));
                }
            });
        }
    }
}

impl LoopExtension<NodeService> for WriteTimes {
    fn hear(&mut self, event: &HostEvent) -> bool {
        match *event {
            HostEvent::Mount(Event::Started) => {
                self.asked = None;
                self.answered = None;
                self.reported = None;
            }
            HostEvent::Mount(Event::Connected { .. }) => self.next_at = Instant(0),
            HostEvent::Mount(Event::Answered { id, status, .. }) if self.asked == Some(id) => {
                self.asked = None;
                self.answered = (status == Status::Ok).then_some(id);
                if status != Status::Ok {
                    // This leader does not support the command. Try again with the next connection.
                    self.next_at = Instant::NEVER;
                }
                return true;
            }
            _ => {}
        }
        false
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, NodeService>, _acts: bool) -> Steering {
        // A wait for a fenced predecessor's writes that exceeds our own timeout must stem from `longer`.
        let awaits_drain = mount.settling_time(now) > self.own;
        let answer = self.answered.take().and_then(|id| decode(mount.answer(id)));
        // A server without an address is this node's own.
        let serves = matches!(mount.connected_to(), Some((_, None)));
        // A stopping leader clears its table before its connection to itself ends.
        let knows_voters = serves && mount.service().board().bulletin().leader == mount.rid().value();

        let table = mount.service().board().write_times();
        // If this leader dies while it waits for a predecessor's writes, the next one must wait too.
        table.own = match self.longer {
            Some(longer) if awaits_drain => longer,
            _ => self.own,
        };

        // A leader reads its own table, and a follower the leader's response.
        let learned = if knows_voters {
            Some(table.longest())
        } else {
            answer
        };
        if let Some(longest) = learned {
            self.longer = Some(longest).filter(|&time| time > self.own);
        }
        self.save();

        let mut steering = Steering::default();
        let own = self.own;
        let longest = self.longer.unwrap_or(self.own);
        if std::mem::replace(&mut self.reported, self.longer) != self.longer {
            steering.notices.push(Notice::WriteTime { own, longest });
        }

        if self.asked.is_none() && mount.connected_to().is_some() && !serves {
            if now >= self.next_at {
                self.asked = mount.submit_admin(
                    WRITE_TIME,
                    &[self.address_hash, own.0].map(u64::to_le_bytes).concat(),
                );
                self.next_at = now + ASK_INTERVAL;
            }
            // A request that was just submitted needs another turn at once, in which the mount sends it.
            steering.next_turn = earliest(&[self.asked.map(|_| now), Some(self.next_at)]);
        }
        steering
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(register: &mut WriteTimeTable, address: u64, time: u64) -> Option<u64> {
        let answer = register.answer(&[address, time].map(u64::to_le_bytes).concat())?;
        Some(decode(&answer)?.0)
    }

    #[test]
    fn write_timeout_is_kept_until_its_host_updates_it() {
        let mut register = WriteTimeTable::default();
        assert_eq!(ask(&mut register, 1, 20), Some(20));
        assert_eq!(ask(&mut register, 2, 5), Some(20));
        assert_eq!(ask(&mut register, 1, 4), Some(5));
    }

    #[test]
    fn rejects_invalid_timeouts_and_keeps_longest_when_full() {
        let mut register = WriteTimeTable::default();
        assert_eq!(
            (ask(&mut register, 1, u64::MAX), register.answer(&[0; 9])),
            (None, None)
        );
        assert!((0..200).all(|address| ask(&mut register, address, 900 - address) == Some(900)));
        assert_eq!(register.voters.len(), VOTERS_MAX);
    }
}
