//! The report of a mirror in words, with cause and remedy.

use std::collections::BTreeMap;

use ostrakon_core::platform::time::{Duration, Instant};
use ostrakon_mirror::rules::Standing;
use ostrakon_mirror::{CopyTrouble, Lack, Obstacle, Report, WitnessTrouble};

use super::drive::Drive;
use crate::host::{Copies, Part};
use crate::untrusted::shell_word;

/// Trouble is told when it has lasted for this long. A witness counts as slow for 3 s after one slow
/// request, so that needs longer.
const LASTING_TIME: Duration = Duration::from_secs(2);
const LASTING_SLOW_TIME: Duration = Duration::from_secs(6);

/// What the other parts of a voter know of its mirror.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Condition {
    /// `None` until the mirror has had time to find out.
    pub(crate) copies: Option<Copies>,
    pub(crate) impaired: BTreeMap<Part, String>,
}

/// Leaves out trouble that passes.
#[derive(Debug)]
pub(super) struct Words {
    started_at: Instant,
    /// Since when the copy and the witness have had trouble.
    troubled_at: [Option<Instant>; 2],
    last: Option<(Report, [bool; 3])>,
}

impl Words {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            started_at: now,
            troubled_at: [None; 2],
            last: None,
        }
    }

    /// `None` if nothing has changed.
    pub(super) fn of(
        &mut self,
        now: Instant,
        report: Report,
        [copy, witness]: [&Drive; 2],
    ) -> Option<Condition> {
        let mut lasts = |index: usize, is_troubled: bool, time| {
            self.troubled_at[index] = is_troubled.then(|| self.troubled_at[index].unwrap_or(now));
            self.troubled_at[index].is_some_and(|at| now.since(at) >= time)
        };
        let is_slow = report.witness == Some(WitnessTrouble::Slow);
        let told = [
            lasts(0, report.copy.is_some() || report.damaged.is_some(), LASTING_TIME),
            lasts(
                1,
                report.witness.is_some(),
                if is_slow { LASTING_SLOW_TIME } else { LASTING_TIME },
            ),
            now.since(self.started_at) >= LASTING_TIME
                || !matches!(report.copies, ostrakon_mirror::Copies::One(_)),
        ];
        if self.last.replace((report, told)) == Some((report, told)) {
            return None;
        }
        let impaired = [
            report
                .damaged
                .filter(|_| told[0])
                .map(|block| (Part::Copy, of_damage(block, copy))),
            report
                .copy
                .filter(|_| told[0])
                .map(|trouble| (Part::Copy, of_copy(trouble, copy))),
            report
                .witness
                .filter(|_| told[1])
                .map(|trouble| (Part::Witness, of_witness(trouble, witness))),
        ];
        Some(Condition {
            copies: told[2].then(|| of_copies(&report)),
            impaired: impaired.into_iter().flatten().collect(),
        })
    }
}

fn of_damage(block: u64, drive: &Drive) -> String {
    format!(
        "block {block} of the store is damaged, and the other copy has not healed it. If the other host is away, start \
         it before any repair. Otherwise run `ostrakon kv verify {}`",
        shell_word(&drive.path)
    )
}

fn of_copy(trouble: CopyTrouble, drive: &Drive) -> String {
    let path = drive.path.display();
    match (trouble, &drive.error) {
        (CopyTrouble::Slow, _) => {
            format!("the copy {path} needs more than a second for a request. Check its disk")
        }
        (CopyTrouble::Vanished, None) => {
            format!(
                "the copy {path} was deleted or replaced. Keep this voter running until there are two copies again"
            )
        }
        (_, Some(error)) if error.contains(". ") => format!("the copy cannot be used: {error}"),
        (CopyTrouble::Foreign, _) => {
            format!("something has overwritten the copy {path}. Delete it, and this voter makes a new one")
        }
        (_, error) => format!(
            "the copy {path} cannot be used: {}. Repair or replace its disk. This voter goes on trying",
            error.as_deref().unwrap_or("it is not open yet")
        ),
    }
}

fn of_witness(trouble: WitnessTrouble, drive: &Drive) -> String {
    const RISK: &str = "The store stops if the other host fails too";
    let path = drive.path.display();
    match trouble {
        WitnessTrouble::Fails => format!(
            "the witness {path} cannot be used: {}. {RISK}. Bring it back, or run `ostrakon mirror witness`",
            drive.error.as_deref().unwrap_or("it does not answer")
        ),
        WitnessTrouble::Invalid => {
            format!("{path} is damaged, or is no witness of this copy. {RISK}. Run `ostrakon mirror witness`")
        }
        WitnessTrouble::NotShared => format!(
            "the witness {path} does not show the writes of the other host. {RISK}. Give both hosts the same device or \
             file, without a cache"
        ),
        WitnessTrouble::Slow => {
            format!("the witness {path} needs more than 0.25 s for a request. Check the way to it")
        }
        WitnessTrouble::Unnamed => {
            format!(
                "the witness {path} is new, and counts only after both hosts have used it. {RISK}. Check it on the other host"
            )
        }
    }
}

fn of_copies(report: &Report) -> Copies {
    let peer = report.peer.map_or("the other host".to_owned(), |addr| {
        format!("the other host ({addr})")
    });
    let (count, swept_percent, why) = match report.copies {
        ostrakon_mirror::Copies::Two => (2, None, "the store has two copies".to_owned()),
        ostrakon_mirror::Copies::Sweeping(percent) => (1, Some(percent), "a sweep makes the second copy".to_owned()),
        ostrakon_mirror::Copies::One(lack) => (1, None, match lack {
            Lack::Peer => format!("{peer} is not heard. Start its voter, and open the port of --copy-addr between the hosts"),
            Lack::PeerCopy => format!("the copy of {peer} fails or is slow. Its log says more"),
            Lack::OwnCopy => "the copy of this host fails or is slow".to_owned(),
            Lack::Split => "each host has a copy that says that it is the only one, so one was cloned. Stop both voters, \
                            and delete one copy"
                .to_owned(),
            Lack::Current => "neither host has it. Check --copy on both. If it is lost for good, see `ostrakon mirror promote --help`".to_owned(),
            Lack::Sweep => "the next leader, or this one, will begin a sweep".to_owned(),
        }),
    };
    let awaits_sweep = swept_percent.is_some() || report.copies == ostrakon_mirror::Copies::One(Lack::Sweep);
    let obstacle = report.obstacle.map(|obstacle| match obstacle {
        Obstacle::Copy => "its copy fails or is slow".to_owned(),
        Obstacle::Behind if report.copies == ostrakon_mirror::Copies::One(Lack::Current) => "its copy is not current".to_owned(),
        Obstacle::Behind | Obstacle::Outclaimed if awaits_sweep => "its copy is not current until a sweep has ended".to_owned(),
        Obstacle::Behind | Obstacle::Outclaimed => format!(
            "only {peer} is known to have the current copy. Wait for that host. If its copy is lost for good, see \
             `ostrakon mirror promote --help`"
        ),
        Obstacle::Unconfirmed => format!("neither the witness nor {peer} confirms that its copy is current. Bring one of them back. If both are lost for good, see `ostrakon mirror promote --help`"),
        Obstacle::CutOff => "it has lost its network".to_owned(),
    });
    let standing = report.standing.map(|standing| match standing {
        Standing::Behind => crate::host::CopyStanding::Behind,
        Standing::Paired => crate::host::CopyStanding::Paired,
        Standing::Alone => crate::host::CopyStanding::Alone,
    });
    Copies {
        count,
        standing,
        swept_percent,
        healed_blocks: report.healed,
        message: why,
        obstacle,
    }
}
