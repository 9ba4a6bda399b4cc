//! Interrupted resyncs, rolling restarts, and split brain.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum::portable;
use ostrakon_core::store::tools::Origin;
use ostrakon_harness::failure::Result;
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_mirror::blocks::{Codec, CopyLabel, LABELS, Label, UndoHeader, UndoId, identify};
use ostrakon_mirror::rules::Standing;

use super::{await_output, expect_output, has_town, paired};

const PROMOTE: &str = "mirror promote WITNESS --copy COPY --accept-loss";

/// Makes a stopped replica look as if a resync had overwritten every used block. Returns the undo file.
pub(super) fn overwrite_with_undo(hosts: &Mirrored, host: usize) -> PathBuf {
    let path = hosts.path(host, Device::Copy);
    let mut image = fs::read(&path).unwrap();
    let (blocks, _) = image.as_chunks_mut::<BLOCK_BYTES>();
    let Some((identity, Label::Copy(label))) =
        identify(LABELS.map(|at| &blocks[at.0 as usize][..]), portable)
    else {
        panic!("no replica");
    };
    let codec = Codec {
        identity,
        checksum: portable,
    };
    let id = UndoId::MIN;
    let undo = File::create(path.with_extension("undo")).unwrap();
    let header = UndoHeader {
        id,
        blocks: blocks.len() as u64,
    };
    undo.write_all_at(&codec.undo_header(header), 0).unwrap();
    undo.set_len(header.blocks * BLOCK_BYTES as u64).unwrap();
    let mixed = CopyLabel {
        head: label.head.with(Standing::Behind),
        is_consistent: false,
        undo: Some(id),
        ..label
    };
    for (at, block) in (0..).map(BlockNo).zip(blocks) {
        if LABELS.contains(&at) {
            *block = codec.label(at, &Label::Copy(mixed));
        } else if Origin::of(block).is_some() {
            undo.write_all_at(&codec.undo_entry(id, at, *block), at.0 * BLOCK_BYTES as u64)
                .unwrap();
            block.fill(0xAA);
        }
    }
    fs::write(&path, image).unwrap();
    path.with_extension("undo")
}

#[test]
fn verify_salvage_and_promote_find_state_from_before_resync() -> Result<()> {
    let (mut hosts, undo, _) = survivor()?;
    hosts.run(0, "kv verify COPY")?;
    for expected in ["Athens", r#""out_of_date":true"#] {
        expect_output(&hosts, 0, 10, "kv export COPY --salvage", expected)?;
    }

    let hidden = undo.with_extension("hidden");
    fs::rename(&undo, &hidden).unwrap();
    for (code, line) in [
        (3, PROMOTE),
        (1, "kv verify COPY"),
        (1, "check WITNESS VOTER"),
        (0, "status WITNESS"),
    ] {
        expect_output(&hosts, 0, code, line, "its undo file is unusable")?;
    }
    fs::rename(&hidden, &undo).unwrap();

    hosts.run(0, PROMOTE)?;
    assert!(!undo.exists());
    (0..2).try_for_each(|host| hosts.boot(host))?;
    hosts.wait_until_in_sync()?;
    has_town(&hosts, 1, "Athens")
}

/// Host 0 has only its half-resynced replica and its undo file, which is returned with its content.
fn survivor() -> Result<(Mirrored, PathBuf, Vec<u8>)> {
    let (mut hosts, _) = paired()?;
    (0..2).try_for_each(|host| hosts.stop(host))?;
    hosts.delete(1, Device::Copy)?;

    let undo = overwrite_with_undo(&hosts, 0);
    let bytes = fs::read(&undo).unwrap();
    Ok((hosts, undo, bytes))
}

#[test]
fn defective_undo_file_is_refused_and_still_salvaged() -> Result<()> {
    let (hosts, undo, bytes) = survivor()?;
    let replica = fs::read(hosts.path(0, Device::Copy)).unwrap();
    let mut flipped = bytes.clone();
    flipped[200] ^= 1;

    for (content, cause, has_entries) in [
        (&bytes[..bytes.len() - 1], "it is truncated", true),
        (&bytes[..BLOCK_BYTES], "it is truncated", false),
        (&flipped[..], "its header is corrupt", true),
    ] {
        fs::write(&undo, content).unwrap();
        expect_output(&hosts, 0, 3, PROMOTE, cause)?;
        assert!(fs::read(&undo).unwrap() == content);
        assert!(fs::read(hosts.path(0, Device::Copy)).unwrap() == replica);

        if has_entries {
            expect_output(&hosts, 0, 10, "kv export COPY --salvage", "Athens")?;
        }
    }
    Ok(())
}

#[test]
fn promotion_that_loses_data_keeps_the_undo_file() -> Result<()> {
    let (mut hosts, undo, mut bytes) = survivor()?;
    for entry in bytes.as_chunks_mut::<BLOCK_BYTES>().0 {
        if matches!(Origin::of(entry), Some(Origin::Page(_))) {
            entry[200] ^= 1;
        }
    }
    fs::write(&undo, &bytes).unwrap();

    expect_output(&hosts, 0, 10, PROMOTE, ".undo.kept-")?;
    hosts.boot(0)?;
    hosts.run(0, "kv put WITNESS town Delphi")?;

    let files = fs::read_dir(undo.parent().unwrap()).unwrap();
    let mut paths = files.map(|entry| entry.unwrap().path());
    let kept = paths.find(|path| path.to_string_lossy().contains(".undo.kept-"));
    assert!(fs::read(kept.unwrap()).unwrap() == bytes);
    Ok(())
}

/// A host waits only some seconds for its peer, and a stall of one second ends a pairing.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn rolling_restart_works_without_witness() -> Result<()> {
        let (mut hosts, leader) = paired()?;
        hosts.delete(0, Device::Witness)?;
        for (host, town) in [(1 - leader, "Delphi"), (leader, "Sparta")] {
            hosts.stop(host)?;
            hosts.run(1 - host, &format!("kv put WITNESS town {town}"))?;
            hosts.boot(host)?;
        }
        has_town(&hosts, leader, "Sparta")
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn after_split_brain_no_host_takes_over_until_one_replica_is_promoted() -> Result<()> {
        let (mut hosts, _) = paired()?;
        let witness = hosts.path(0, Device::Witness);
        (0..2).try_for_each(|host| hosts.process(host).freeze())?;
        (0..2).try_for_each(|host| hosts.kill(host))?;
        let snapshot = fs::read(&witness).unwrap();
        for (host, town) in [(0, "Delphi"), (1, "Sparta")] {
            fs::write(&witness, &snapshot).unwrap();
            hosts.boot(host)?;
            hosts.run(host, &format!("kv put WITNESS town {town}"))?;
            hosts.stop(host)?;
        }
        hosts.boot(1)?;
        hosts.start(0)?;
        await_output(&hosts, 0, 0, "status COPY", "split brain")?;
        (0..2).try_for_each(|host| hosts.kill(host))?;
        let mark = hosts.cluster.log().mark();
        hosts.start(0)?;
        hosts.wait_for(0, mark, "copies", |copies| {
            copies["obstacle"]
                .as_str()
                .is_some_and(|why| why.contains("split brain"))
        })?;
        hosts.kill(0)?;
        hosts.run(0, PROMOTE)?;
        (0..2).try_for_each(|host| hosts.boot(host))?;
        hosts.wait_until_in_sync()?;
        has_town(&hosts, 1, "Delphi")
    }
}
