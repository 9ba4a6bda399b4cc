//! How a leader with a paired replica gets the right to serve without its peer.
//!
//! Two standalone replicas would be split brain, so the leader must first exclude the peer. Either the peer
//! *consents* by marking itself out of date (C5), or the leader wins a [`Claim`] on the witness (C4).
//! Either one is safe by itself. The timers here only choose which to try, and when to resign.
//!
//! - A leader asks a reachable peer for consent, and otherwise claims after 0.1 s, which lets a successor
//!   go first. It resigns if it cannot go standalone within 2 s.
//! - A host that has lost its network leaves the claim to its peer for 3.2 s plus the link timeout.
//! - A paired replica that was just opened waits two link timeouts for its peer, and then leaves the lead
//!   for up to 4 s to one with a longer log.
//! - A host does not try to lead while its replica is out of date, failing, or slow when the other is
//!   current and fast.
//! - A host announces its shutdown, and waits up to 8 s for its peer to go standalone (C5).

use ostrakon_core::{Duration, Instant};

use super::{ATTEMPT_TIMEOUT, Leader, MustResign};
use crate::message::{SessionRequest, UndoPolicy};
use crate::node::Node;
use crate::rules::{Head, Occasion};
use crate::witness::{Claim, ClaimOutcome};

/// A leader that cannot go standalone resigns after this time.
const STANDALONE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
enum ClaimState {
    NotStarted,
    InFlight { since: Instant },
    Ended(ClaimOutcome),
}

impl Leader {
    fn claim_state(&self) -> ClaimState {
        let Some(claim) = &self.claim else {
            return ClaimState::NotStarted;
        };
        match claim.outcome {
            Some(outcome) => ClaimState::Ended(outcome),
            None => ClaimState::InFlight { since: claim.since },
        }
    }

    /// Begins the standalone branch, once the peer is excluded.
    pub(super) fn go_standalone(&self, node: &mut Node, header: Head) {
        // The scan has waited for the local writes, and the new branch lets them be acknowledged.
        if self.is_serving() && self.is_store_running {
            node.replica.note_acknowledged();
        }
        node.replica.begin_branch(&mut node.io, header, Occasion::Other);
    }

    /// Asks the peer for consent if it could give it (C5), and otherwise claims on the witness (C4).
    pub(super) fn try_standalone(
        &mut self,
        now: Instant,
        node: &mut Node,
        header: Head,
    ) -> Result<(), MustResign> {
        // The branch will begin where the log on the disk ends (C10).
        if !core::mem::replace(&mut self.has_scanned_log, true) {
            node.replica.scan_log(&node.io);
            return Ok(());
        }

        let blocked_since = *self.blocked_since.get_or_insert(now);
        // The pairing for which to ask the peer's consent, if that could succeed now.
        let consent_pair = if let Some(pair) = header.pair
            && now >= self.request_consent_at
            && node.link.is_responsive(now)
            && node.could_consent(&header)
        {
            Some(pair)
        } else {
            None
        };

        match (self.claim_state(), consent_pair) {
            // The claim stays on the witness. So the peer cannot win this epoch, even if this host crashes
            // before its new header is durable.
            (ClaimState::Ended(ClaimOutcome::Won), _) => {
                self.claim = None;
                self.go_standalone(node, header);
            }
            // After a lost claim, the peer may be standalone, and only its consent can show that it is not.
            // A claim that has merely failed is tried again.
            (ClaimState::Ended(outcome), _) => {
                node.witness.peer_claimed_epoch = (outcome == ClaimOutcome::Lost).then_some(header.epoch);
                self.claim = None;
                self.claim_at = now + ATTEMPT_TIMEOUT;
            }
            // A claim is in flight. It is abandoned only if it is slow and the peer could consent.
            (ClaimState::InFlight { since }, _)
                if consent_pair.is_none() || now.since(since) < ATTEMPT_TIMEOUT => {}
            (ClaimState::NotStarted, _)
                if now.since(blocked_since) > STANDALONE_TIMEOUT + node.io.settings.cut_off_delay =>
            {
                return Err(MustResign);
            }
            (_, Some(pair)) => {
                let ballot = (self.ballot.term.0, self.ballot.rid.value());
                // The request may outlive this role, so the link remembers it. Otherwise each host could
                // consent to the other, and leave both replicas out of date (C5).
                self.claim = None;
                node.link.consent_request = Some((pair, ballot));
                let request = SessionRequest::RequestConsent { pair, ballot };
                self.open(now, &mut node.io, request, UndoPolicy::Optional);
            }
            // A host without a network could win the claim, but no client could reach it.
            (_, None) if node.defers_to_peer(now) => return Err(MustResign),
            (_, None) => {
                self.claim = match node.witness.id() {
                    Some(witness) if now >= self.claim_at && node.could_claim(&header) => {
                        Some(Claim::begin(now, &mut node.io, header, witness))
                    }
                    _ => None,
                };
            }
        }
        Ok(())
    }
}
