//! The revision at which a restored store begins.
//!
//! Revisions serve as fencing tokens, so it must exceed every revision of the source, and of any earlier
//! restore of the same backup. The backup records neither. The revision is therefore derived from the
//! wall clock, at a rate that no store reaches.

use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::store::revisions::{REVISION_MAX, by_clock};

use super::refused;
use crate::kv::session::CommandError;

/// The margin for the source's revisions since the backup, if the clock is implausible.
const GAP: u64 = 1_000_000_000;

/// The revision at which to continue, for a backup that was taken at revision `original`.
pub(super) fn after(original: u64, unix_ms: u64) -> Result<u64, CommandError> {
    let clock = by_clock(unix_ms);
    if original < clock && clock <= REVISION_MAX {
        return Ok(clock);
    } else if original > REVISION_MAX - GAP {
        return Err(refused(format!(
            "the input has revision {original}, expected at most {}",
            REVISION_MAX - GAP
        )));
    }

    log_error(
        "cannot derive a revision above the input's from this host's clock, so restoring the same input \
         again may repeat fencing tokens. Check `date`",
    );
    let later = (original + GAP).saturating_add(clock);
    Ok(if later <= REVISION_MAX {
        later
    } else {
        original + GAP
    })
}

#[cfg(test)]
mod tests {
    use ostrakon_offline::store::revisions::EPOCH_MS;

    use super::*;

    const NOW_MS: u64 = EPOCH_MS + 60_000_000_000;

    #[test]
    fn later_restore_starts_at_higher_revision() {
        let restored = after(7, NOW_MS).unwrap();
        for original in [7, restored, 1 << 50] {
            let [first, second] = [1, 1001].map(|ms| after(original, NOW_MS + ms).unwrap());
            assert!(original < first && first + 250_000 <= second, "{original}");
        }
    }

    #[test]
    fn wrong_clock_still_gives_a_revision_above_the_original() {
        let restored = after(7, NOW_MS).unwrap();
        for unix_ms in [0, NOW_MS - 5_000, u64::MAX] {
            assert!((restored + GAP..=REVISION_MAX).contains(&after(restored, unix_ms).unwrap()));
        }
        assert!(after(u64::MAX, NOW_MS).is_err());
    }
}
