//! Prepares, in the working directory, the devices for one *row*: a command line in the test's `table`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::durable::{Spec, Stored};
use ostrakon_core::format::encode_quorum;
use ostrakon_core::store::Block;
use ostrakon_core::{Ballot, BlockNo, FenceParam, LogEntry, Rid, Term};
use ostrakon_harness::released;
use ostrakon_images::{blocks_with, flip, killed};
use ostrakon_linux_shim::disk::Access;
use ostrakon_mirror::blocks::{CopyLabel, LABELS, Label, UNDO_HEADER, UndoHeader, UndoId};
use ostrakon_mirror::rules::Standing;
use ostrakon_offline::{Region, Volume, checksum, mirror, state};

use super::trial::Shell;

/// A plain volume, or the witness.
pub(super) const VOLUME: &str = "./volume";
pub(super) const REPLICA: &str = "./replica";
pub(super) const UNDO_FILE: &str = "./replica.undo";

const UNDO_ID: UndoId = UndoId::MIN;

#[derive(Clone, Copy, Debug)]
pub(super) enum Setup {
    /// A file, and the image of a release that it gets.
    Stored(&'static str, &'static str),
    /// This release's store, with a log to replay.
    Killed(&'static str),
    Run(&'static str),
    CorruptValue,
    /// The election log gets leaders that died before they served.
    FullLog,
    StateExport,
    /// Keys for `kv import`, which fill several pages.
    KeyFile,
    /// An undo file that the replica's label does not name.
    UndoFile,
    /// A resync has overwritten the replica's first blocks, which its undo file has.
    UnfinishedResync,
}

impl Setup {
    pub(super) fn apply(self, shell: &mut Shell) {
        match self {
            Self::Stored(path, name) => {
                fs::write(path, released::stored(&format!("{name}.img")).unwrap()).unwrap()
            }
            Self::Killed(release) => fs::write(VOLUME, killed(release).0).unwrap(),
            Self::Run(line) => assert!(shell.succeeds(line), "{line}"),
            Self::CorruptValue => {
                for at in blocks_with(VOLUME.as_ref(), 10, b"\n2000\n") {
                    flip(VOLUME.as_ref(), at);
                }
            }
            Self::FullLog => fill_log(),
            Self::StateExport => {
                let stored = Stored::new(Spec::new("ids", 7, 2, 0).label(), b"\x02\0\0\0ab".to_vec());
                fs::write("export", state::file::encode(&stored.unwrap())).unwrap();
            }
            Self::KeyFile => {
                let line = |number| format!("{{\"key\":\"new/{number:03}\",\"value\":\"{number:0100}\"}}\n");
                fs::write("keys", (0..100).map(line).collect::<String>()).unwrap();
            }
            Self::UndoFile => save_blocks(&open(REPLICA)),
            Self::UnfinishedResync => begin_resync(),
        }
    }
}

fn open(path: &str) -> Volume {
    Volume::open(path.as_ref(), Access::Read).unwrap()
}

fn write(path: &str, at: BlockNo, block: &Block) {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path);
    file.unwrap()
        .write_all_at(block, at.0 * BLOCK_BYTES as u64)
        .unwrap();
}

/// Writes three dead leaders into the election log of the first block.
///
/// The other blocks keep the leader that has stopped cleanly. It has no lease, so it must not come back.
fn fill_log() {
    let volume = open(VOLUME);
    let region = Region::read(&volume);
    let (_, head) = region.voters().pop_first().unwrap();
    let entry = |number: u64| LogEntry {
        ballot: Ballot {
            term: Term(100 + number),
            rid: Rid::new(number).unwrap(),
        },
        host: head.host,
        boot: head.boot,
        addr: ([127, 0, 0, 1], 1).into(),
        quiet_ms: 1,
        fence_confirmed: false,
        fence_param: FenceParam::default(),
    };
    let log: Vec<LogEntry> = (1..4).map(entry).collect();

    let mut block = [0; BLOCK_BYTES];
    encode_quorum(
        &head,
        &log,
        region.first,
        volume.state().volume,
        checksum,
        &mut block,
    );
    write(VOLUME, region.first, &block);
}

fn resynced_blocks(replica: &Volume) -> impl Iterator<Item = BlockNo> {
    (replica.state().geometry.reserved.0..).take(8).map(BlockNo)
}

fn save_blocks(replica: &Volume) {
    let codec = mirror::codec(replica.mirror().unwrap().0);
    let header = UndoHeader {
        id: UNDO_ID,
        blocks: resynced_blocks(replica).last().unwrap().0 + 1,
    };
    write(UNDO_FILE, UNDO_HEADER, &codec.undo_header(header));
    for at in resynced_blocks(replica) {
        let old = mirror::read(replica.device(), at, 1).unwrap();
        write(
            UNDO_FILE,
            at,
            &codec.undo_entry(UNDO_ID, at, old.try_into().unwrap()),
        );
    }
}

fn begin_resync() {
    let replica = open(REPLICA);
    save_blocks(&replica);
    for at in resynced_blocks(&replica) {
        write(REPLICA, at, &[0; BLOCK_BYTES]);
    }

    let old = replica.replica_label().unwrap();
    let label = Label::Copy(CopyLabel {
        head: old.head.with(Standing::Behind),
        is_consistent: false,
        undo: Some(UNDO_ID),
        ..old
    });
    for at in LABELS {
        write(
            REPLICA,
            at,
            &mirror::codec(replica.mirror().unwrap().0).label(at, &label),
        );
    }
}
