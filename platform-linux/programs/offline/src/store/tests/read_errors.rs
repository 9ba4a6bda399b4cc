//! A repair of a store whose last leaf has read errors. A truncated image produces them.

use std::time::Duration;

use super::*;
use crate::store::device::Device;

/// Repairs a store, while reads from its last leaf on fail for `error_time`, or else until it reports.
/// Returns the outcome, the losses, and whether the image is unchanged.
fn repair_with_errors(
    error_time: Option<Duration>,
    unreadable: Unreadable,
) -> (Result<bool>, Vec<Loss>, bool) {
    let file = stored("c2783ba9/store");
    let intact = fs::read(&file).unwrap();
    let last_leaf = {
        let volume = Volume::open(file.path(), Access::Read).unwrap();
        let source = Source::open(&volume).unwrap();
        let survey = Survey::scan(&source, Scope::Everything, &mut |_, _| {}).unwrap();
        let place = survey.leaves.iter().map(|(_, link)| link.place).max().unwrap();
        source.volume_block(source.codec.page_block(place)).0 as usize * BLOCK_BYTES
    };
    let end_errors = || {
        let tail = &intact[last_leaf..];
        std::os::unix::fs::FileExt::write_all_at(file.as_file(), tail, last_leaf as u64).unwrap();
    };

    let mut losses = Vec::new();
    let outcome = std::thread::scope(|scope| {
        let errors = std::sync::Once::new();
        let mut begin_errors = |_, _| {
            errors.call_once(|| {
                file.as_file().set_len(last_leaf as u64).unwrap();
                if let Some(time) = error_time {
                    scope.spawn(move || {
                        std::thread::sleep(time);
                        end_errors();
                    });
                }
            });
        };
        let report = |_: &[Flaw], lost: &[Loss]| {
            losses = lost.to_vec();
            end_errors();
            Ok(())
        };
        let voters = Voters::Stopped;
        repair(
            file.path(),
            voters,
            unreadable,
            &mut begin_errors,
            report,
            &mut write_durably,
        )
        .map(|repaired| repaired.was_damaged)
    });

    (outcome, losses, fs::read(&file).unwrap() == intact)
}

#[test]
fn repair_outlasts_passing_read_errors() {
    let (outcome, losses, is_unchanged) =
        repair_with_errors(Some(Duration::from_secs(4)), Unreadable::Discard);

    assert!(matches!(outcome, Ok(false)), "{outcome:?}");
    assert!(losses.is_empty() && is_unchanged, "{losses:?}");
}

#[test]
fn batched_read_gives_up_only_the_blocks_that_fail_alone() {
    let file = stored("c2783ba9/store");
    let volume = Volume::open(file.path(), Access::Read).unwrap();
    let source = Source::open(&volume).unwrap();
    let intact = source.read_all(0..8).unwrap();
    let first_bad = source.volume_block(5);
    file.as_file().set_len(first_bad.0 * BLOCK_BYTES as u64).unwrap();

    let scanned: Result<Vec<_>> = (0..8).map(source.read_ahead()).collect();
    let fresh = Source::with(Device::new(&volume), source.codec);
    for blocks in [scanned.unwrap(), fresh.read_all(0..8).unwrap()] {
        assert!(blocks[..5] == intact[..5] && blocks[5..].iter().all(Vec::is_empty));
    }
    assert_eq!(
        [&source, &fresh].map(Source::first_unreadable),
        [Some(first_bad); 2]
    );
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn repair_discards_unreadable_blocks_only_with_consent() {
        let (outcome, losses, is_unchanged) = repair_with_errors(None, Unreadable::Refuse);
        assert!(matches!(outcome, Err(StoreError::Unreadable(_))), "{outcome:?}");
        assert!(!losses.is_empty() && is_unchanged);

        let (outcome, losses, is_unchanged) = repair_with_errors(None, Unreadable::Discard);
        assert!(matches!(outcome, Ok(true)), "{outcome:?}");
        assert!(!losses.is_empty() && !is_unchanged);
    }
}
