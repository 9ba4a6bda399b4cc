//! What the boards run: an elector, or a store node that makes the rig's calls.

use std::convert::Infallible;

use ostrakon_core::platform::checksum;
use ostrakon_core::{Config, Duration};
use ostrakon_kit::kv::{self, Node, Options, Request};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::pins::HeartbeatWire;
use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, MemoryDisk};
use ostrakon_kit::{BlockingDisk, Board, Disk, Kit};
use ostrakon_testkit::Hardware;

use crate::card::Storage;
use crate::hardware::{Call, Chassis, Controller};
use crate::{BITS_PER_SECOND, Loss, Medium, Role, Setup, Volume};

/// Returning resets the board.
pub(crate) fn boot(hardware: Hardware, chassis: &Chassis) {
    let state = chassis.board(hardware.slot);
    state.forget();
    let setup = state.setup.get();
    let mut board = Controller {
        hardware,
        chassis,
        setup,
    };

    if setup.has_wire {
        let wire = HeartbeatWire::new(hardware.heartbeat, hardware.peer_heartbeat);
        state.wire.replace(Some(wire));
    }

    let storage = (0..3).find_map(|_| Storage::open(board)).expect("a working card");
    let mut buffer = vec![0; setup.buffer_kib * 1024];
    let disk = BlockingDisk::new(storage, &mut buffer).expect("a buffer");
    let result = match setup.role {
        Role::Electors if setup.medium == Medium::Fram => {
            let area = Area::new(32_768, 0..32_768).expect("a whole chip");
            let chip = MemoryDisk::open_or_format(hardware.fram, area, hardware.memory([0; BUFFER_BYTES]));
            format!("{:?}", run_elector(board, chip.expect("a working chip")))
        }
        Role::Electors => format!("{:?}", run_elector(board, disk)),
        Role::Voters | Role::VotersWithDeadCable => format!("{:?}", run_voter(board, disk)),
    };

    match state.loss.get() {
        Some(Loss::Reset) => {}
        // The board keeps its power, but cannot boot without a disk.
        Some(Loss::Disk) => loop {
            board.sleep(Duration::from_secs(60));
        },
        _ => panic!("a healthy board has ended with {result}"),
    }
}

fn configure(config: &mut Config, setup: Setup) {
    config.silence_max = setup.silence_ms.map_or(config.silence_max, Duration::from_millis);
    config.write_time_max = setup
        .write_time_ms
        .map_or(config.write_time_max, Duration::from_millis);
    if setup.has_portable_checksums {
        config.checksum = checksum::portable;
        config.padded = checksum::padded;
    }
}

fn run_elector(
    board: Controller<'_>,
    disk: impl Disk,
) -> Result<ostrakon_kit::Unmounted, ostrakon_kit::StartError> {
    let mut kit = Kit::new(board.hardware.clock, disk, board, ());
    let adjust = |config: &mut Config| configure(config, board.setup);
    if let Medium::Sdmmc(_) = board.setup.medium {
        kit.open_or_format(board.hardware.slot, adjust)?;
    }

    let mut place = Box::new_uninit();
    let elector = kit.start_elector(&mut place, adjust)?;
    Ok(kit.run_elector(elector)?)
}

fn memory(hardware: Hardware, volume: Volume) -> kv::raw::Parts {
    macro_rules! parts {
        ($volume:expr) => {
            hardware.memory::<kv::memory!(volume_bytes: $volume.bytes(), watches: 0)>(kv::Memory::EMPTY).into()
        };
    }
    match volume {
        Volume::Small => parts!(Volume::Small),
        Volume::Medium => parts!(Volume::Medium),
        Volume::Large => parts!(Volume::Large),
    }
}

fn run_voter(board: Controller<'_>, disk: impl Disk) -> Result<Infallible, kv::Error> {
    let Controller { hardware, setup, .. } = board;
    let state = board.own();

    let mut link_memory = LinkMemory::EMPTY;
    let link = Link::new(hardware.uart, BITS_PER_SECOND, &mut link_memory)?;
    let kit = Kit::new(hardware.clock, disk, board, link);
    let options = Options::serial(hardware.slot);
    let mut node = Node::with_config(kit, memory(hardware, setup.volume), options, |config| {
        configure(config, setup)
    })?;

    loop {
        let (answer, time) = match state.call.take() {
            Some(Call::Put(key, value)) => (Some(node.put(&key, &value)), Duration::ZERO),
            Some(Call::Expect(key, value)) => {
                assert_eq!(node.get(&key, &mut [0; 256]), Ok(Some(&value[..])));
                (Some(Ok(())), Duration::ZERO)
            }
            call => {
                if let Some(Call::PolledPut(key, value)) = call {
                    node.begin(Request::Put(&key, &value))?;
                }
                let time = node.poll()?;
                let result = node
                    .result(|_| ())
                    .filter(|result| *result != Err(kv::Error::NoCall));
                (result.map(|result| result.map(drop)), time)
            }
        };

        if answer.is_some() {
            state.answer.set(answer);
            state.is_calling.set(false);
        }
        node.board().sleep(time);
    }
}
