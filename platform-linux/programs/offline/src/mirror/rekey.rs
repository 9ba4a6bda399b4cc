//! Replaces the secrets of a replicated volume.
//!
//! A voter takes the key from the witness, and copies it to its replica. So the other host
//! needs no command, and the witness decides which key an interrupted run leaves.

use std::path::Path;

use ostrakon_core::SuperBlock;
use ostrakon_core::format::Mark;

use super::Result;
use super::content::open_exclusive;
use super::locked::LockedReplica;
use crate::Volume;
use crate::exclusive::{Write, superblock_copies, write_all};
use crate::store::rewrite::{self, Voters};

/// Revokes all auth tokens, and replaces the cluster key. `replica` must be the only up-to-date one.
pub fn rekey(
    witness: &Path,
    replica: &Path,
    voters: Voters,
    tokens_slot: u8,
    write: &mut Write<'_>,
) -> Result<()> {
    let mut locked = LockedReplica::open(witness, replica)?;
    locked.require_stopped(witness, voters)?;
    // The revocation changes only this replica. Being standalone, it overwrites the other in the next resync,
    // and never the reverse (C6).
    locked.require_standalone()?;
    locked.require_intact()?;
    rewrite::check_rewritable(&locked.volume)?;
    let witness = Volume::on(open_exclusive(witness)?)?;
    locked.require_writable(witness.device())?;

    // This invalidates the write-intent bitmap, which does not record the writes below. It comes first: after
    // a crash, a resync that trusted the bitmap would skip the changed blocks (C11).
    locked.write_head(locked.label.head)?;
    let replica = rewrite::revoke_tokens(locked.volume, tokens_slot, write)?;

    let shared = witness.state();
    let own = replica.state();
    // Either device may have the later superblock, because the hosts continue without an unreachable witness.
    // Keep the one with the later leader, so that the term does not decrease.
    let state = rewrite::with_new_key(&SuperBlock {
        seq: shared.seq.max(own.seq),
        ..*std::cmp::max_by_key(own, shared, |state| (state.server.map(Mark::at), state.seq))
    });

    // The witness comes first. After a crash in between, the voters take the new key from it.
    for volume in [&witness, &replica] {
        write_all(volume, superblock_copies(volume, &state), write)?;
    }
    Ok(())
}
