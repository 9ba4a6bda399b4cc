//! Makes the current copy an ordinary volume again, or an older copy the current one.

use std::path::Path;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_mirror::blocks::{CopyLabel, Identity, Label};
use ostrakon_mirror::rules::{Head, Rank, Standing};

use super::content::{make_room, take};
use super::make::{copy_store, idle, not_a_copy, write_election, write_supers};
use super::{Content, MirrorError, Result, failed, write_labels};
use crate::disk::{Access, DeviceFile};
use crate::offline::exclusive::write_durably;
use crate::offline::seats::Seats;
use crate::offline::store::{Source, rewrite};
use crate::offline::{Volume, content};

/// The lost copy may have given out revisions that this one has never seen. At 10,000 changes a second,
/// it would need more than a day for so many.
pub(crate) const REVISIONS_SKIPPED: u64 = 1_000_000_000;

/// So the lost copy is outranked if it returns, although the witness may not show its rank.
const EPOCHS_SKIPPED: u64 = 1_024;

/// A copy that no voter uses.
struct Held {
    volume: Volume,
    identity: Identity,
    label: CopyLabel,
    /// The highest rank on the witness, if that can be read.
    newest: Option<Rank>,
}

impl Held {
    fn take(witness: &Path, copy: &Path) -> Result<Self> {
        let Content::Copy(..) = Content::of(copy, None)? else {
            return Err(not_a_copy(copy)?);
        };
        let volume = Volume::on(take(copy)?)?;
        let (Some((identity, _)), Some(label)) = (volume.mirror(), volume.copy_label()) else {
            return Err(not_a_copy(copy)?);
        };
        let witness = DeviceFile::open(witness, Access::Read)
            .ok()
            .and_then(|device| Volume::on(device).ok());
        let witness = witness.filter(|witness| witness.mirror().is_some_and(|(found, _)| found == identity));
        let cards = witness.into_iter().flat_map(|witness| witness.cards()).flatten();
        Ok(Self {
            newest: cards.map(|card| card.newest).max(),
            volume,
            identity,
            label,
        })
    }

    fn is_alone(&self) -> bool {
        self.label.head.standing == Standing::Alone && self.label.head.rank() >= self.newest
    }

    fn write_head(&mut self, head: Head) -> Result<()> {
        (self.label.seq, self.label.head) = (self.label.seq + 1, head);
        write_labels(self.volume.device(), self.identity, Label::Copy(self.label))
    }
}

fn erase(mut device: DeviceFile) -> Result<()> {
    device.set_mirrored(None);
    content::erase(&device).map_err(|error| failed(&device, BlockNo(0), error))
}

/// Makes the copy an ordinary volume with free seats, and erases the witness. With `onto_witness`, the
/// volume goes to the device of the witness, and the copy is erased. Returns whether the witness was there.
pub(crate) fn undo(witness: &Path, copy: &Path, onto_witness: bool) -> Result<bool> {
    let held = Held::take(witness, copy)?;
    if !held.is_alone() {
        let remedy =
            match held.label.head.standing == Standing::Paired && held.label.head.rank() >= held.newest {
                true => "Start the voter of this host alone, and stop it when it leads",
                false => "Run this command on the other host",
            };
        return Err(MirrorError::Refused(format!(
            "{} is not known to be the only current copy. {remedy}",
            copy.display()
        )));
    }
    let is_own =
        matches!(Content::of(witness, None), Ok(Content::Witness(found, _)) if found == held.identity);
    if onto_witness && !is_own {
        return Err(MirrorError::Refused(format!(
            "{} is not the witness of this copy. Leave out --onto-witness, or run `ostrakon mirror witness` first",
            witness.display()
        )));
    }
    let source = Source::open(&held.volume)?;
    let state = idle(held.volume.state(), &source.open_layout()?);
    let witness = is_own.then(|| take(witness)).transpose()?;
    let target = witness.as_ref().filter(|_| onto_witness);
    target
        .map(|device| make_room(device, state.geometry.total_blocks()))
        .transpose()?;
    if let Some(device) = &witness {
        // No voter uses a witness without an id, and this command finds it again.
        write_labels(device, held.identity, Label::Witness(None))?;
    }
    Seats::read(&source)?.give_all(|_| None, &mut write_durably)?;
    let own = held.volume.device();
    if let Some(device) = target {
        copy_store(own, device, &state.geometry)?;
    }
    write_election(target.unwrap_or(own), state)?;
    write_supers(target.unwrap_or(own), &state)?;
    drop(source);
    match witness {
        Some(_) if onto_witness => erase(held.volume.into_device())?,
        Some(device) => erase(device)?,
        None => {}
    }
    Ok(is_own)
}

/// Makes an older copy the only current one. Returns its last revision, and the new one.
pub(crate) fn promote(witness: &Path, copy: &Path, accepts_loss: bool) -> Result<[u64; 2]> {
    let (mut held, path) = (Held::take(witness, copy)?, copy.display());
    let refusal = if held.is_alone() {
        Some(format!(
            "{path} is the only current copy already. Start its voter"
        ))
    } else if !held.label.is_consistent {
        Some(format!(
            "{path} is blank, or a sweep has left it with a mix of old and new blocks. Restore a backup, or try \
             `ostrakon kv export {path} --salvage`"
        ))
    } else if !accepts_loss {
        Some(format!(
            "{path} may lack writes that the other copy has answered. If that copy is lost for good, and its host is \
             off, give --accept-loss"
        ))
    } else {
        None
    };
    refusal.map_or(Ok(()), |why| Err(MirrorError::Refused(why)))?;
    let (old, pair) = (held.label.head, None);
    // Until the end, the copy can neither lead nor consent.
    held.write_head(Head {
        pair,
        ..old.with(Standing::Behind)
    })?;
    let revisions;
    (held.volume, revisions) = rewrite::leap(held.volume, REVISIONS_SKIPPED, &mut write_durably)?;
    held.write_head(Head {
        standing: Standing::Alone,
        epoch: old.epoch.max(held.newest.unwrap_or_default().epoch) + EPOCHS_SKIPPED,
        pair,
        ..old
    })?;
    Ok(revisions)
}
