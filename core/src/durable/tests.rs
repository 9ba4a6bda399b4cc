//! Servers and clients without a mount, on a disk in memory. The simulator runs them in whole clusters.

extern crate std;

mod lifecycle;
mod reused_ids;

use std::string::String;
use std::vec::Vec;
use std::{format, vec};

use super::*;
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::Term;
use crate::platform::checksum::portable;
use crate::server::stream::{Action, Backend, Caller, FrameBuffer, Phase, Seat, Site, Transfer};
use crate::testing::rid;
use crate::{BlockNo, DiskError, DiskOutcome, Duration, Instant, VolumeId};

const SPEC: Spec = Spec::new("log", 3, 9_000, 16);
const CLIENTS: usize = 200;
/// The rig keeps the owner block after the area.
const OWNER: usize = 40;

/// Appends to the state, and responds with its length and its first and last byte.
#[derive(Clone)]
struct Log;

impl Application for Log {
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        request: &Request<'_>,
        response: &mut Buffer<'_>,
    ) -> Result<(), Error> {
        state.extend(request.body)?;
        match request.body {
            b"reject" => return Err(Error::Rejected(7)),
            b"evicted" => return Err(Error::Evicted),
            b"unavailable" => return Err(Error::Unavailable(Problem::OtherApplication)),
            b"fill" => state.resize(9_000)?,
            b"long" => _ = response.resize(17),
            b"huge" => _ = state.resize(9_001),
            &[b'*', byte] => state.resize(8_500).map(|()| state.fill(byte))?,
            _ => {}
        }
        let [first, last] = [state.first(), state.last()].map(|byte| char::from(*byte.unwrap_or(&b'-')));
        response.extend(format!("{}{first}{last}", state.len()).as_bytes())
    }

    fn reclaim(&self, state: &mut Buffer<'_>, _: Rid) {
        let _ = state.extend(b"R");
    }

    fn upgrade(&self, state: &mut Buffer<'_>, from_version: u32) -> Result<(), Error> {
        state.extend(b"U")?;
        if from_version == 3 {
            Ok(())
        } else {
            Err(Error::Rejected(1))
        }
    }

    fn restored(&self, state: &mut Buffer<'_>) {
        let _ = state.extend(b"I");
    }

    fn admits(&self, client: &FencedClient) -> bool {
        !client.address.is_unspecified()
    }
}

#[derive(Clone)]
struct Rig {
    now: Instant,
    site: Site,
    disk: Vec<[u8; BLOCK_BYTES]>,
    server: Server<Log, Vec<u8>>,
    clients: Vec<Client>,
    gone: Option<Rid>,
    unmounted: Vec<Rid>,
    writes: usize,
}

impl Rig {
    fn new() -> Self {
        let site = Site {
            volume: VolumeId([7; 16]),
            first: BlockNo(131),
            blocks: 40,
            term: Term(0),
            clients: CLIENTS as u32,
            checksum: portable,
        };
        let mut rig = Self {
            now: Instant(0),
            site,
            disk: vec![[0; _]; OWNER + 1],
            server: Server::new(SPEC, Log, Vec::new()),
            clients: vec![Client::new(SPEC); CLIENTS],
            gone: None,
            unmounted: Vec::new(),
            writes: 0,
        };
        rig.elect(SPEC);
        rig
    }

    fn elect(&mut self, spec: Spec) {
        self.site.term.0 += 1;
        self.server = Server::new(spec, Log, vec![0xa5; spec.memory_bytes(CLIENTS as u32)]);
        self.server.start(&self.site);
        self.server.expect_late_writes(self.now);
        for client in &mut self.clients {
            client.begin_stream();
        }
    }

    /// Returns whether any client had a frame to send.
    fn deliver_requests(&mut self) -> bool {
        let mut frame: FrameBuffer = [0; _];
        let mut has_delivered = false;
        for (index, client) in self.clients.iter_mut().enumerate() {
            if let Some(length) = client.give(&mut frame) {
                self.server
                    .take(Seat(index as u32), rid(index), &frame[..length])
                    .unwrap();
                has_delivered = true;
            }
        }
        has_delivered
    }

    /// Runs until nothing is left to do, or returns the block of the write after `writes`, which never lands.
    fn run(&mut self, mut writes: usize) -> Option<usize> {
        let mut frame: FrameBuffer = [0; _];
        let mut block: [u8; BLOCK_BYTES] = [0; _];
        self.deliver_requests();
        loop {
            assert_eq!(
                self.server.poll(
                    self.now,
                    Some(&|client| Some(client) != self.gone && !self.unmounted.contains(&client))
                ),
                Phase::Running
            );
            while let Some(seat) = self.server.choose_seat(&mut |_| true) {
                let length = self.server.give(&mut frame).unwrap();
                self.clients[seat.0 as usize].take(&frame[..length]).unwrap();
            }
            if self.server.next_deadline().is_some_and(|at| at <= self.now) || self.deliver_requests() {
                continue;
            }
            let transfer = self.server.poll_disk(self.now, &mut block)?;
            let at = if transfer.first == Transfer::OWNER {
                OWNER
            } else {
                transfer.first as usize
            };
            if transfer.action == Action::Read {
                self.server
                    .handle_disk(self.now, 0, DiskOutcome::Read(&self.disk[at]));
            } else if writes == 0 {
                return Some(at);
            } else {
                (self.disk[at], writes, self.writes) = (block, writes - 1, self.writes + 1);
                self.server.handle_disk(self.now, 0, DiskOutcome::Done);
            }
        }
    }

    fn response(&mut self, client: usize) -> Option<Result<String, Error>> {
        self.run(usize::MAX);
        Some(
            self.clients[client]
                .take_response()?
                .map(|bytes| String::from_utf8_lossy(bytes).into()),
        )
    }

    fn call(&mut self, client: usize, request: &str) -> Result<String, Error> {
        self.clients[client].send(request.as_bytes())?;
        self.response(client).expect("a response")
    }

    fn cut_power(&mut self, writes: usize, tears: bool) {
        if let (Some(at), true) = (self.run(writes), tears) {
            self.disk[at][512..].fill(0xee);
        }
        self.elect(SPEC);
    }
}

/// Writes a first request, as a client without the ID query sends it, and returns its length.
fn first_request(frame: &mut FrameBuffer, body: &[u8]) -> usize {
    let head = wire::RequestHead {
        marker: wire::MARKER,
        has_session: 0,
        sequence: 1.into(),
        label: SPEC.label,
    };
    wire::join(frame, zerocopy::IntoBytes::as_bytes(&head), body)
}

#[test]
fn request_is_applied_once_across_two_power_cuts_at_any_write() {
    let mut large = Rig::new();
    large.call(0, "*a").unwrap();
    for (base, expected) in [(Rig::new(), "1bb"), (large, "8501ab")] {
        for case in 0..9 * 13 * 2 {
            let mut rig = base.clone();
            rig.clients[0].send(b"b").unwrap();
            rig.cut_power(case % 9, case % 2 == 0);
            rig.cut_power(case % 13, case % 2 == 0);
            assert_eq!(rig.response(0).unwrap().unwrap(), expected, "{case}");
            assert_eq!(rig.call(1, "").unwrap(), expected, "{case}");
        }
    }
}

#[test]
fn state_of_several_blocks_changes_atomically() {
    for writes in 0..6 {
        let mut rig = Rig::new();
        rig.call(0, "*a").unwrap();
        rig.clients[0].send(b"*b").unwrap();
        rig.cut_power(writes, false);
        assert_eq!(rig.clients[0].take_response(), None);
        rig.clients[0].cancel();
        assert_eq!(
            rig.call(1, "").unwrap(),
            if writes < 3 { "8500aa" } else { "8500bb" }
        );
    }
}

#[test]
fn acknowledged_request_survives_the_loss_of_either_copy() {
    for copy in [0..32, 32..40] {
        let mut rig = Rig::new();
        rig.call(0, "a").unwrap();
        // The next leader finds this request in only one copy, and repeats its response.
        rig.clients[0].send(b"b").unwrap();
        rig.cut_power(1, false);
        assert_eq!(rig.response(0).unwrap().unwrap(), "2ab");
        rig.disk[copy].fill([0; _]);
        rig.elect(SPEC);
        assert_eq!(rig.call(1, "").unwrap(), "2ab");
    }
}

#[test]
fn corrupt_state_is_reported_and_never_replaced() {
    for (blocks, byte, problem) in [
        (&[1, 33][..], 0, Problem::Corrupt),
        (&[0, 1, 33], 0, Problem::Corrupt),
        (&[0, 1, 32, 33], 0, Problem::Corrupt),
        (&[0, 1, 32, 33], 0xff, Problem::Corrupt),
        (&[0, 1, 32, 33, OWNER], 9, Problem::Occupied),
    ] {
        let mut rig = Rig::new();
        rig.call(0, "a").unwrap();
        let before = rig.clone();
        for &at in blocks {
            rig.disk[at].fill(byte);
        }
        rig.elect(SPEC);
        assert_eq!(rig.call(0, "b"), Err(Error::Unavailable(problem)));
        assert_eq!((rig.server.problem(), rig.writes), (Some(problem), before.writes));
        (rig.disk, rig.now) = (before.disk, rig.server.next_deadline().unwrap());
        rig.run(usize::MAX);
        assert_eq!(rig.call(0, "c").unwrap(), "2ac");
    }
}

#[test]
fn first_start_needs_a_blank_area_of_sufficient_size() {
    let mut rig = Rig::new();
    rig.disk[20][99] = 1;
    assert_eq!(rig.call(0, "a"), Err(Error::Unavailable(Problem::Occupied)));
    rig.site.blocks = SPEC.disk_blocks(CLIENTS as u32) - 1;
    rig.elect(SPEC);
    assert_eq!(
        (rig.call(0, "a"), rig.writes),
        (Err(Error::Unavailable(Problem::VolumeTooSmall)), 0)
    );
    assert!(rig.server.is_unfit(), "a voter with lower limits could serve");
    rig.server.stop();
    assert!(rig.server.is_unfit());
    rig.site.blocks += 1;
    rig.disk.fill([0xff; _]);
    for volume in 0..2 {
        rig.site.volume.0[0] = volume;
        rig.elect(SPEC);
        assert_eq!(rig.call(volume.into(), "a").unwrap(), "1aa");
    }
}

#[test]
fn load_waits_for_late_writes() {
    let mut rig = Rig::new();
    let until = Instant(0) + Duration::from_secs(4);
    rig.server.expect_late_writes(until);
    rig.clients[0].send(b"a").unwrap();
    assert_eq!(
        (rig.response(0), rig.writes, rig.server.next_deadline()),
        (None, 0, Some(until))
    );
    rig.now = until;
    assert_eq!(rig.response(0).unwrap().unwrap(), "1aa");
}

#[test]
fn failed_write_ends_the_leadership_without_a_response() {
    let mut rig = Rig::new();
    rig.clients[0].send(b"a").unwrap();
    rig.run(6).unwrap();
    rig.server
        .handle_disk(rig.now, 0, DiskOutcome::Failed(DiskError::Failed));
    assert!(matches!(rig.server.poll(rig.now, None), Phase::Failed(Some(_))));
    assert_eq!(rig.server.choose_seat(&mut |_| true), None);
}

#[test]
fn concurrent_requests_share_commits() {
    let mut rig = Rig::new();
    rig.run(usize::MAX);
    rig.writes = 0;
    for client in &mut rig.clients {
        client.send(b"a").unwrap();
    }
    assert_eq!(rig.response(CLIENTS - 1).unwrap().unwrap(), "200aa");
    assert_eq!(
        rig.writes,
        2 * (1 + 2),
        "two batches, whose images have one and two blocks"
    );
}

#[test]
fn failed_request_changes_nothing() {
    let mut rig = Rig::new();
    rig.call(0, "a").unwrap();
    rig.clients[1] = Client::new(Spec::new("log", 3, 0, 99));
    rig.clients[2] = Client::new(Spec::new("log", 4, 0, 16));
    for (client, request, error) in [
        (0, "reject", Error::Rejected(7)),
        (0, "evicted", Error::Rejected(u16::MAX)),
        (0, "unavailable", Error::Rejected(u16::MAX)),
        (0, "long", Error::ResponseTooLarge),
        (0, "huge", Error::StateTooLarge),
        (0, "seventeen bytes..", Error::RequestTooLarge),
        (1, "seventeen bytes..", Error::RequestTooLarge),
        (2, "b", Error::WrongApplication),
    ] {
        assert_eq!(rig.call(client, request), Err(error));
        assert_eq!(rig.call(0, "").unwrap(), "1aa");
    }
}

#[test]
fn departed_client_is_reclaimed_once_even_if_leader_dies() {
    for writes in 0..3 {
        let mut rig = Rig::new();
        rig.call(0, "a").unwrap();
        rig.gone = Some(rid(0));
        rig.server.client_gone();
        rig.cut_power(writes, true);
        assert_eq!(rig.call(1, "").unwrap(), "2aR");
        rig.gone = None;
        assert_eq!(rig.call(0, "b"), Err(Error::Evicted), "it was readmitted");
    }
}

#[test]
fn client_cleanup_exceeding_state_size_limit_waits_for_higher_limit() {
    let mut rig = Rig::new();
    rig.call(0, "fill").unwrap();
    (rig.gone, rig.writes) = (Some(rid(0)), 0);
    rig.server.client_gone();
    rig.clients[1].send(b"").unwrap();
    assert_eq!((rig.response(1), rig.response(1), rig.writes), (None, None, 0));
    assert_eq!(rig.clients[1].problem(), Some(Problem::LimitsTooSmall));
    assert!(rig.server.is_unfit() && !rig.server.is_serving());
    rig.elect(Spec::new("log", 3, 9_001, 16));
    assert_eq!(rig.response(1).unwrap().unwrap(), "9001fR");
}

#[test]
fn requests_wait_while_leader_is_incompatible_with_stored_state() {
    for (spec, problem) in [
        (Spec::new("other", 3, 9_000, 16), Problem::OtherApplication),
        (Spec::new("log", 2, 9_000, 16), Problem::OtherApplication),
        (Spec::new("log", 3, 8_000, 16), Problem::LimitsTooSmall),
        (Spec::new("log", 3, 0, 0), Problem::LimitsTooSmall),
    ] {
        let mut rig = Rig::new();
        rig.call(0, "*a").unwrap();
        rig.elect(spec);
        rig.clients[0].send(b"b").unwrap();
        assert_eq!(
            (rig.run(0), rig.response(0), rig.clients[0].problem()),
            (None, None, Some(problem))
        );
        assert!(rig.server.is_unfit());
        rig.elect(Spec::new("log", 3, 12_000, 20));
        assert_eq!(rig.response(0).unwrap().unwrap(), "8501ab");
    }
    let mut server = Server::new(SPEC, Log, vec![0; SPEC.memory_bytes(CLIENTS as u32) - 1]);
    server.start(&Rig::new().site);
    assert!(server.is_unfit() && server.poll(Instant(0), None) == Phase::Off);
}

#[test]
fn arbitrary_blocks_and_frames_cause_no_panic() {
    let mut base = Rig::new();
    base.call(0, "a").unwrap();
    arbtest::arbtest(|input| {
        let mut rig = base.clone();
        let block = &mut rig.disk[1];
        for _ in 0..input.int_in_range(1..=3)? {
            block[input.int_in_range(4..=130)?] = input.arbitrary()?;
        }
        let crc = portable(&block[4..]);
        block[..4].copy_from_slice(&crc.to_le_bytes());
        rig.elect(SPEC);
        rig.clients[0].send(b"b").unwrap();
        let frame = [&wire::MARKER[..], input.arbitrary()?].concat();
        let _ = (
            rig.server.take(Seat(1), rid(1), &frame),
            rig.clients[0].take(&frame),
        );
        rig.run(usize::MAX);
        assert_ne!(rig.server.is_serving(), rig.server.problem().is_some());
        Ok(())
    });
}

/// These bytes are released. A change needs a new format version.
#[test]
fn format_1_matches_golden_bytes() {
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    let mut rig = Rig::new();
    let mut frame: FrameBuffer = [0; _];
    rig.call(0, "a").unwrap();
    let label = format!("{:0<64}03000000", "6c6f67");
    let image = "1e000000 0200000000000000 0100000000000000 \
        01000000 61 0100000000000000 0100000000000000 00000000 0300 316161";
    for (at, crc, number, rest) in [
        (0, "2b1ca112", "83", ""),
        (1, "07298f73", "84", image),
        (32, "c7b03c68", "a3", ""),
        (33, "eb851209", "a4", image),
        (OWNER, "cd6841f5", "1c", ""),
    ] {
        let fields = format!(
            "{crc} 4f534150 0100 000000000000 {} {number:0<16} {label} {rest}",
            "07".repeat(16)
        );
        assert_eq!(hex(&rig.disk[at]), format!("{:0<8192}", fields.replace(' ', "")));
    }
    rig.clients[0].send(b"b").unwrap();
    let length = rig.clients[0].give(&mut frame).unwrap();
    assert_eq!(hex(&frame[..length]), format!("ff01010200000000000000{label}62"));
    rig.clients[0]
        .take(b"\xff\x01\x02\0\0\0\0\0\0\0\x07\0\x01\0")
        .unwrap();
    assert_eq!(rig.clients[0].take_response(), Some(Err(Error::Rejected(7))));
}
