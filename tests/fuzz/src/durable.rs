//! A durable application's server and client, with damaged frames and forged blocks between failovers.

use arbitrary::{Result, Unstructured};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::durable::{
    Application, Buffer, Client, Error, Request, Server, Spec, Stored, holds_data, is_of_other_volume,
    read_label,
};
use ostrakon_core::server::stream::{Action, Backend, Caller, FrameBuffer, Seat, Site, Transfer};
use ostrakon_core::testing::rid;
use ostrakon_core::{BlockNo, DiskOutcome, Instant, Rid, Term, VolumeId};

const SPEC: Spec = Spec::new("log", 1, 9_000, 16);
const NOW: Instant = Instant(0);
const SITE: Site = Site {
    volume: VolumeId([7; 16]),
    first: BlockNo(33),
    blocks: SPEC.disk_blocks(1),
    term: Term(0),
    clients: 1,
    checksum: crc32c::crc32c,
};

/// A request's first byte sets the size of the state.
struct Echo;

impl Application for Echo {
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        request: &Request<'_>,
        response: &mut Buffer<'_>,
    ) -> Result<(), Error> {
        state.resize(
            request
                .body
                .first()
                .map_or(0, |&byte| usize::from(byte).pow(2) / 6),
        )?;
        response.extend(request.body)
    }

    fn reclaim(&self, state: &mut Buffer<'_>, _: Rid) {
        let _ = state.extend(&[1; 2_000]);
    }
}

fn damage(u: &mut Unstructured<'_>, bytes: &mut [u8]) -> Result<()> {
    for _ in 0..u.int_in_range(0..=2)? {
        bytes[u.choose_index(bytes.len())?] = u.arbitrary()?;
    }
    Ok(())
}

fn transmit<'a>(u: &mut Unstructured<'_>, frame: &'a mut FrameBuffer, length: usize) -> Result<&'a [u8]> {
    let length = match u.int_in_range(0..=7)? {
        6 => damage(u, &mut frame[..length]).map(|()| length)?,
        7 => u.choose_index(frame.len())?,
        _ => length,
    };
    Ok(&frame[..length])
}

/// Each leader either serves or reports a problem, and nothing panics.
pub fn run(u: &mut Unstructured<'_>) -> Result<()> {
    let mut disk: Vec<[u8; BLOCK_BYTES]> = vec![[0; _]; (SITE.first.0 + SITE.blocks) as usize];
    let mut frame: FrameBuffer = [0; _];
    let mut block: [u8; BLOCK_BYTES] = [0; _];
    let mut client = Client::new(SPEC);
    for term in (1..=8).map(Term) {
        let mut server = Server::new(SPEC, Echo, vec![0xa5; SPEC.memory_bytes(SITE.clients)]);
        server.start(&Site { term, ..SITE });
        server.expect_late_writes(NOW);
        client.begin_stream();
        let sender = rid(u.int_in_range(0..=1)?);
        let length: usize = u.int_in_range(0..=17)?;
        let _ = client.send(u.bytes(length)?);
        if let Some(length) = client.give(&mut frame) {
            let _ = server.take(Seat(0), sender, transmit(u, &mut frame, length)?);
        }
        loop {
            server.poll(NOW, Some(&|client| client == sender));
            let Some(transfer) = server.poll_disk(NOW, &mut block) else {
                if server.next_deadline() == Some(NOW) {
                    continue;
                }
                break;
            };
            let stored = &mut disk[Transfer::locate(SITE.first, transfer.first).0 as usize];
            if transfer.action == Action::Read {
                server.handle_disk(NOW, 0, DiskOutcome::Read(stored));
            } else {
                *stored = block;
                server.handle_disk(NOW, 0, DiskOutcome::Done);
            }
        }
        assert_ne!(server.is_serving(), server.problem().is_some());
        if let Some(length) = server
            .choose_seat(&mut |_| true)
            .and_then(|_| server.give(&mut frame))
        {
            let _ = client.take(transmit(u, &mut frame, length)?);
            let _ = client.take_response();
        }
        let at = Transfer::locate(SITE.first, *u.choose(&[0, 1, 2, 32, 33, 34, Transfer::OWNER])?);
        let forged = &mut disk[at.0 as usize];
        damage(u, &mut forged[4..160])?;
        let crc = crc32c::crc32c(&forged[4..]);
        forged[..4].copy_from_slice(&crc.to_le_bytes());
        if let Some(label) = read_label(forged, at, SITE.volume, SITE.checksum) {
            assert!(holds_data(forged, at, SITE.volume, SITE.checksum));
            assert!(!label.to_string().contains(char::is_control));
            assert!(!is_of_other_volume(forged, at, SITE.volume, SITE.checksum));
        }
        let read = |at: BlockNo, block: &mut [u8; BLOCK_BYTES]| {
            disk.get(at.0 as usize).map(|it| *block = *it).is_some()
        };
        if let Ok(Some(stored)) = Stored::load(&SITE, vec![0; 16_000], read) {
            assert!(stored.state_bytes() < stored.image().len());
            // The same bytes as an export of an application with fenced clients.
            if let Some(fenced) = Stored::new(SPEC.with_fenced_clients(1).label(), stored.image()) {
                assert!(fenced.fenced_clients().count() <= stored.state_bytes() - fenced.state_bytes());
            }
        }
    }
    Ok(())
}
