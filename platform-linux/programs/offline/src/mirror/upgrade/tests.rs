use std::fs;
use std::path::PathBuf;

use ostrakon_harness::released;
use ostrakon_linux_shim::disk::Access;
use tempfile::TempDir;

use super::*;
use crate::exclusive::write_durably;
use crate::interruption::{Fault, Interruption, interrupt};
use crate::store::{Draft, Scope, Survey};

const NAMES: [&str; 3] = ["witness", "copy1", "copy2"];

/// A witness and two replicas that were in sync when both hosts were killed.
fn images() -> [Vec<u8>; 3] {
    NAMES.map(|name| released::stored(&format!("0.5.0/{name}.img")).unwrap())
}

fn unpack(images: &[Vec<u8>; 3]) -> (TempDir, [PathBuf; 3]) {
    let directory = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
    let paths = NAMES.map(|name| directory.path().join(name));
    for (path, bytes) in paths.iter().zip(images) {
        fs::write(path, bytes).unwrap();
    }
    (directory, paths)
}

fn run(witness: &Path, replica: &Path) -> Result<bool> {
    upgrade(witness, replica, Voters::Stopped, &mut write_durably)
}

fn version(path: &Path) -> u32 {
    let head = StoreHead::read(&Volume::open(path, Access::Read).unwrap()).unwrap();
    assert_eq!(head.damaged().count(), 0);
    head.layout().unwrap().version()
}

/// The revision of a store without flaws.
fn revision(path: &Path) -> u64 {
    let volume = Volume::open(path, Access::Read).unwrap();
    let mut source = Source::open(&volume).unwrap();
    let survey = Survey::scan(&source, Scope::Everything, &mut |_, _| {}).unwrap();
    assert!(survey.flaws.is_empty(), "{:?}", survey.flaws);
    Draft::build(&mut source, &survey).unwrap().revision()
}

#[test]
fn replica_whose_peer_has_claimed_witness_is_not_converted() {
    let images = images();
    let (_directory, [witness, ours, theirs]) = unpack(&images);
    // The peer dies before its card shows the claim.
    LockedReplica::open(&witness, &theirs)
        .unwrap()
        .claim(&witness)
        .unwrap();
    assert!(run(&witness, &ours).is_err() && fs::read(ours).unwrap() == images[1]);
    assert!(run(&witness, &theirs).unwrap());
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn upgrade_of_replicas_survives_a_power_cut_at_any_write() {
        let images = images();
        let expected = revision(&unpack(&images).1[1]);
        let completes = |&cut: &usize| {
            let (_directory, [witness, ours, theirs]) = unpack(&images);
            let power_cut = Interruption {
                step: cut,
                fault: Fault::PowerCut,
                seed: cut as u64,
            };
            let outcome = interrupt(power_cut, || run(&witness, &ours).unwrap());
            if matches!(run(&witness, &theirs), Ok(true)) {
                // The cut came before the claim, so the other replica has won it.
                assert!(cut < 4 && !matches!(run(&witness, &ours), Ok(true)), "{cut}");
                return false;
            }
            assert_eq!(run(&witness, &ours).unwrap(), outcome.is_none(), "{cut}");
            assert_eq!(
                (version(&witness), version(&ours), revision(&ours)),
                (4, 4, expected),
                "{cut}"
            );
            assert!(
                !run(&witness, &theirs).unwrap() && fs::read(theirs).unwrap() == images[2],
                "{cut}"
            );
            outcome.is_some()
        };
        assert!((0..200).find(completes) > Some(10));
    }
}
