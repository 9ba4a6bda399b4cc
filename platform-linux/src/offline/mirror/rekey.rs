//! Replaces the secrets of a replicated volume.
//!
//! A voter takes the key from the witness, and copies it to its replica. So the other host
//! needs no command, and the witness decides which key an interrupted run leaves.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use ostrakon_core::format::SuperBlock;
use ostrakon_core::format::ids::Mark;

use super::content::open_exclusive;
use super::undo::Held;
use super::{Content, MirrorError, Result};
use crate::offline::Volume;
use crate::offline::exclusive::{Write, super_copies, write_all};
use crate::offline::store::rewrite::{self, Voters};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// `replica` must be the only up-to-date one.
pub(crate) fn rekey(
    witness: &Path,
    replica: &Path,
    voters: Voters,
    tokens_slot: u8,
    write: &mut Write<'_>,
) -> Result<()> {
    let mut held = Held::take(witness, replica)?;
    let is_witness = |_: &_| matches!(Content::of(witness, None), Ok(Content::Witness(..)));
    let Some(cards) = held.cards.filter(is_witness) else {
        return Err(MirrorError::Refused(format!(
            "{} is unreadable, or is not the witness of this replica. The other host gets the new key from the \
             witness, so restore access to it, or run `ostrakon mirror witness`",
            witness.display()
        )));
    };
    let listens = |addr: &SocketAddr| {
        !addr.ip().is_unspecified() && TcpStream::connect_timeout(addr, CONNECT_TIMEOUT).is_ok()
    };
    if let Some(addr) = cards.iter().flatten().map(|card| card.addr).find(listens) {
        return Err(MirrorError::Refused(format!(
            "the voter with the replication address {addr} is still running. Stop both voters first"
        )));
    }
    voters.check(&held.volume)?;
    held.require_alone()?;
    let witness = Volume::on(open_exclusive(witness)?)?;
    held.write_head(held.label.head)?;
    let replica: Volume = rewrite::revoke_tokens(held.volume, tokens_slot, write)?;
    let (shared, own) = (witness.state(), replica.state());
    let state: SuperBlock = rewrite::with_new_key(&SuperBlock {
        seq: shared.seq.max(own.seq),
        ..*std::cmp::max_by_key(own, shared, |state| (state.server.map(Mark::at), state.seq))
    });
    for volume in [&witness, &replica] {
        write_all(volume, super_copies(volume, &state), write)?;
    }
    Ok(())
}
