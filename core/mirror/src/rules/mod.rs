//! The safety rules of replication, as pure functions that both the mirror and its model checker call.
//!
//! At most one replica is *standalone*, and it has every acknowledged write. A paired replica becomes
//! standalone by winning a *claim* on the witness (C4), or when the peer *consents* by marking itself out
//! of date (C5). The leader then *invites* the peer to a resync (C6), after which both record a new
//! *pairing* (C8). Tests disable one [`Rule`] at a time to show that each is needed.

mod header;

use ostrakon_core::Term;
use ostrakon_core::bounds::TERM_MAX;

pub(crate) use self::header::checked_counter;
pub use self::header::{Head, Invitation, PairId, Rank, Standing, SyncPointId, WitnessId};

/// A claim slot: a witness block in which one seat claims the right to run standalone (C4).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Slot {
    /// The witness that the slot belongs to.
    pub witness: WitnessId,
    /// The last epoch that was claimed in it, or 0.
    pub epoch: u64,
}

/// One of a claim's two reads of the peer's slot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reading {
    /// Before this host writes its own slot.
    Before,
    /// After that write is durable.
    After,
}

/// The kind of a disk request from the store.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Access {
    /// It reads.
    Read,
    /// It writes or flushes.
    Write,
}

/// Whether the peer has acknowledged a request.
#[doc(alias = "acknowledgement")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Confirmation {
    /// The peer was not asked, or the session has ended since.
    #[default]
    Unasked,
    /// The acknowledgement is outstanding.
    Awaited,
    /// The peer has acknowledged it.
    Given,
}

/// Why a replica header is written, which decides whether a flush must precede it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Occasion {
    /// The host opens its replica, or begins to lead or to follow.
    Role,
    /// The resync has ended.
    Pair,
    /// The new header does not depend on earlier writes being durable.
    Other,
}

/// The condition of a block on one replica.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Condition {
    /// Its checksum and block number are correct.
    Intact,
    /// It is corrupt, or was never written.
    Invalid,
    /// The disk cannot read it.
    Unreadable,
}

/// What happens to a block that differs between the replicas.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Repair {
    /// Copy the leader's block to the peer.
    Give,
    /// Copy the peer's block to the leader.
    Take,
    /// Change neither.
    Leave,
}

/// Which of two intact blocks was written later.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Newer {
    /// The leader's.
    Ours,
    /// The peer's.
    Theirs {
        /// The leader's disk has acknowledged that write too, while the replicas were in sync.
        was_acknowledged: bool,
    },
}

/// What a leader knows about the history of its peer's blocks (C16).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Lineage {
    /// The replicas are in sync, or share a sync point that descends from such a time.
    #[default]
    Shared,
    /// The peer was in the leader's last pairing, but no bitmap proves that nothing else has written it.
    SamePairing,
    /// The peer may hold an abandoned history.
    Unrelated,
}

impl Lineage {
    /// Derives the lineage from both headers as they were before the invitation. A promoted replica has
    /// no pair id, and an outranked one has dropped its own.
    pub fn of_heads(own: &Head, theirs: &Head) -> Self {
        // The peer has the same epoch, and either the same pair id or none.
        let was_paired_together =
            own.pair.is_some() && own.epoch == theirs.epoch && theirs.pair.or(own.pair) == own.pair;
        // The leader records the pairing first. Until the peer flushes, it can still lose the resync's
        // writes. Until then it keeps the invitation's header, which names no witness.
        let has_paired = theirs.standing == Standing::Paired || theirs.witness.is_some();
        if was_paired_together && has_paired {
            Self::SamePairing
        } else {
            Self::Unrelated
        }
    }
}

/// A promotion advances the store's [generation](ostrakon_core::store) and checkpoint numbers by a multiple
/// of this, called a *leap*, so that they exceed those of the abandoned replica (C17).
pub const GENERATIONS_PER_LEAP: u64 = 1 << 20;

/// The abandoned replica may have held elections that no device shows.
pub const TERMS_PER_LEAP: u64 = 1 << 20;

/// The abandoned replica may have issued revisions that no device shows. At 10,000 changes per second, it
/// would need more than a day for this many.
pub const REVISIONS_PER_LEAP: u64 = 1_000_000_000;

/// The epoch of a promoted replica is at least this many times the leaps in its history. So a later
/// promotion of the other replica finds a bound for them on the witness, or in its own label.
pub const EPOCHS_PER_LEAP: u64 = 1_024;

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// One clause of a safety rule. Tests can disable it.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Rule { $($(#[$doc])* $name,)* }

        impl Rule {
            /// Every clause.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

rules! {
    /// C1: a host leads or follows, and never does both.
    OneRole,
    /// C1: a role begins only after the previous role's writes have completed.
    OwnWritesEnd,
    /// C1: a role begins with a flush.
    FlushFirst,
    /// C1: a claim ends with its role.
    ForgetClaim,
    /// C2: an out-of-date replica never leads.
    BehindNeverLeads,
    /// C3: a write waits for the peer.
    WaitForPeer,
    /// C3: the peer writes as durably as the leader.
    PeerDurable,
    /// C3: a read waits for the peer.
    ConfirmReads,
    /// C4: a claim reads the peer's slot before it writes its own.
    ReadBefore,
    /// C4: a claim reads the peer's slot again after that write.
    ReadAfter,
    /// C4: a claim also loses to the peer's claim of a later epoch.
    OrHigher,
    /// C4: successive epochs have different slots.
    OwnSlot,
    /// C4: a claim is valid only on the witness that the replica header names.
    NamedWitness,
    /// C5: the peer can consent in place of the witness.
    Consent,
    /// C5: the peer durably marks itself out of date before it consents.
    ConsentDurable,
    /// C5: of two hosts that have asked each other, only one consents.
    OneConsent,
    /// C5: only the peer of the same invitation consents.
    SamePair,
    /// C5: each invitation has a unique id.
    RandomPair,
    /// C5, C6: a standalone replica refuses every session.
    AloneRefuses,
    /// C6: the peer records the new pair id, and that it is out of date, before the resync.
    BehindFirst,
    /// C6: no pairing skips the resync.
    AlwaysResync,
    /// C6: requests go to the peer during the resync.
    ForwardInResync,
    /// C7: work on overlapping blocks is serialized.
    RangeLock,
    /// C8: the leader is paired before its peer.
    LeaderFirst,
    /// C8: the peer flushes before it is paired.
    FlushResync,
    /// C8: the peer names the witness only if it has seen a write of the leader there.
    ProveWitness,
    /// C9: a read repairs a corrupt block from the peer.
    HealReads,
    /// C9: a corrupt block never replaces an intact one.
    KeepIntact,
    /// C9: a block is read again before that of an older replica replaces it.
    ReadAgain,
    /// C10: each replica keeps a history. Without this clause, replicas are ordered by rank alone.
    Ancestry,
    /// C10: a history covers a branch only up to the position at which it left it.
    ForkPosition,
    /// C10: a history claims only what the log on the disk holds, and a replica that has lost more is out of date.
    LogEnd,
    /// C11: a write waits until its region is durably marked.
    MarkFirst,
    /// C11: a resync also compares what only the peer has marked.
    BothBitmaps,
    /// C11: without a shared sync point, a resync compares everything.
    SharedPoint,
    /// C11: a bitmap is valid only if the label names it.
    NamedBitmap,
    /// C11: a sync point is recorded after a flush.
    FlushSyncPoint,
    /// C11: in-flight writes stay marked across a sync point.
    KeepOpenWrites,
    /// C11: regions that the resync has not compared stay marked across a sync point.
    KeepUncompared,
    /// C12: a write waits until the undo file has the old block.
    SaveFirst,
    /// C12: an entry of the undo file is never replaced.
    SaveOnce,
    /// C12: a resumed resync keeps the undo file of the first attempt.
    KeepUndo,
    /// C12: a resync waits for an undo file that fails, unless the operator has given that up.
    RequireUndo,
    /// C13: after a lost write, the newer block wins.
    NewerWins,
    /// C13: in a resync, the peer's block wins only if both disks had acknowledged it.
    OnlyAcknowledged,
    /// C13: in a resync, the peer's block wins only if both replicas have the same history.
    SameHistory,
    /// C14: after split brain, no host begins to lead.
    HaltOnSplit,
    /// C16: no block of an abandoned history reaches the leader, or survives the resync. Also enables C18.
    OwnHistory,
    /// C17: a leader that has missed its heartbeats on the witness continues in a new branch.
    BranchLease,
    /// C17: so does one that was given up, if it has written since its last heartbeat.
    LateWrites,
    /// C17: a promotion advances the election's term.
    TermLeap,
    /// C18: an unmigrated replica that sees a higher rank marks itself out of date.
    HeedRank,
    /// C19: a standalone replica that starts waits for the witness, its peer or the operator.
    ConfirmStart,
    /// C20: a ballot does not choose between histories.
    KeepLeader,
    /// C21: what a promotion gave up is exported before a resync overwrites it.
    ExportFirst,
    /// C21: so is a replica whose resync comes from a store with a corrupt page.
    VerifySource,
}

/// The set of enabled rules. Only tests disable any.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Rules {
    /// One bit for each disabled rule.
    disabled: u64,
}

const _: () = assert!(Rule::ALL.len() <= u64::BITS as usize);

impl Rules {
    /// All rules.
    pub const ALL: Self = Self { disabled: 0 };

    /// Disables one rule, for tests.
    #[must_use]
    pub const fn without(self, rule: Rule) -> Self {
        let disabled = self.disabled | 1 << rule as u32;
        Self { disabled }
    }

    /// Whether a rule is enabled.
    pub const fn hold(self, rule: Rule) -> bool {
        self.disabled >> rule as u32 & 1 == 0
    }

    /// C1: whether a new role may begin. It must wait for in-flight writes, which could otherwise land on
    /// top of its own.
    pub const fn may_take_role(self, has_writes_in_flight: bool) -> bool {
        !has_writes_in_flight || !self.hold(Rule::OwnWritesEnd)
    }

    /// C1, C8: whether the replica is flushed before its header is written. Otherwise a power failure could
    /// keep the header, but lose cached writes that it vouches for.
    pub const fn flushes_for(self, reason: Occasion) -> bool {
        match reason {
            Occasion::Role => self.hold(Rule::FlushFirst),
            Occasion::Pair => self.hold(Rule::FlushResync),
            Occasion::Other => false,
        }
    }

    /// C2: whether a replica with this header may lead. An out-of-date one may lack acknowledged writes.
    pub fn may_lead(self, header: &Head) -> bool {
        header.standing != Standing::Behind || !self.hold(Rule::BehindNeverLeads)
    }

    /// C3: whether a request may be acknowledged, once the local disk has completed it.
    ///
    /// A write waits for the peer, so that it survives a failover. A read waits too, because the peer may
    /// have gone standalone and accepted newer writes.
    pub fn may_complete(self, access: Access, confirmation: Confirmation, is_standalone: bool) -> bool {
        let needs_peer = self.hold(match access {
            Access::Read => Rule::ConfirmReads,
            Access::Write => Rule::WaitForPeer,
        });
        !needs_peer
            || confirmation == Confirmation::Given
            || (confirmation == Confirmation::Unasked && is_standalone)
    }

    /// C3: whether the peer makes a write durable before acknowledging it.
    pub const fn is_durable_at_peer(self, durable: bool) -> bool {
        durable && self.hold(Rule::PeerDurable)
    }

    /// C4: which of the `slots` claim slots an epoch uses. In a single slot, a delayed write from an
    /// earlier epoch could erase the current claim.
    pub const fn slot(self, epoch: u64, slots: u64) -> u64 {
        if self.hold(Rule::OwnSlot) {
            epoch % slots
        } else {
            0
        }
    }

    /// C4: whether a replica with this header may claim on this witness. Any other witness would not show a
    /// claim that the peer has won.
    pub fn may_claim_at(self, header: &Head, witness: WitnessId) -> bool {
        if self.hold(Rule::NamedWitness) {
            header.witness == Some(witness)
        } else {
            header.witness.is_some()
        }
    }

    /// C4: whether a claim may continue after reading `found` from the peer's slot.
    pub fn passes(self, reading: Reading, header: &Head, found: Slot) -> bool {
        let is_read_enabled = self.hold(match reading {
            Reading::Before => Rule::ReadBefore,
            Reading::After => Rule::ReadAfter,
        });
        // The peer reuses its slots, so a later epoch may have overwritten its claim of this one.
        let is_claimed =
            found.epoch == header.epoch || (found.epoch > header.epoch && self.hold(Rule::OrHigher));
        self.may_claim_at(header, found.witness) && !(is_read_enabled && is_claimed)
    }

    /// C5, C6: a standalone replica may have acknowledged writes that no other replica has.
    fn refuses_sessions(self, own: &Head) -> bool {
        own.standing == Standing::Alone && self.hold(Rule::AloneRefuses)
    }

    /// C5: the header that a peer writes before it consents. `None` if it refuses.
    ///
    /// That header is out of date, so the peer cannot lead as well, even after a restart. The pair id must
    /// match, because a leader from another pairing may lack writes that the peer has.
    pub fn consent(self, own: &Head, pair: PairId) -> Option<Head> {
        let is_same_pair = own.pair == Some(pair) || !self.hold(Rule::SamePair);
        let replica_state = if self.hold(Rule::ConsentDurable) {
            Standing::Behind
        } else {
            own.standing
        };
        (self.hold(Rule::Consent) && is_same_pair && !self.refuses_sessions(own))
            .then_some(own.with(replica_state))
    }

    /// C5: whether a host may consent to a leader with the ballot `theirs`. That must exceed any ballot
    /// with which the host `leads`, or has `asked` for consent. Such a request can still be in flight
    /// after its leadership has ended. If both hosts consented, both replicas would be out of date.
    pub fn gives_way<B: Ord>(self, leads: Option<B>, asked: Option<B>, theirs: B) -> bool {
        let asked = if self.hold(Rule::OneConsent) { asked } else { None };
        // `None` orders below every ballot, so a host that neither leads nor has asked gives way.
        leads.max(asked) < Some(theirs)
    }

    /// C6: the invitation for the next epoch.
    pub fn invitation(self, own: &Head, random: PairId) -> Invitation {
        let epoch = own.epoch + 1;
        let pair = if self.hold(Rule::RandomPair) {
            random
        } else {
            PairId::new(epoch).unwrap_or(random)
        };
        Invitation { epoch, pair }
    }

    /// C6: the header that a peer writes before it accepts an invitation. `None` if it refuses.
    ///
    /// That header is out of date, so that a crash in the resync leaves no half-copied replica that could
    /// lead.
    pub fn accept(self, own: &Head, invitation: Invitation) -> Option<Head> {
        let header = if self.hold(Rule::BehindFirst) {
            invitation.paired(None).with(Standing::Behind)
        } else {
            *own
        };
        (!self.refuses_sessions(own)).then_some(header)
    }

    /// C6: whether requests are forwarded to a peer that has accepted an invitation. Otherwise it would
    /// miss writes to the blocks that the resync has already compared.
    pub const fn forwards(self, is_in_sync: bool) -> bool {
        is_in_sync || self.hold(Rule::ForwardInResync)
    }

    /// C7: whether work waits for earlier work. Otherwise a comparison could copy a block that it read
    /// before a concurrent write, and so undo that write.
    pub const fn must_wait(self, share_blocks: bool, both_only_read: bool) -> bool {
        share_blocks && !both_only_read && self.hold(Rule::RangeLock)
    }

    /// C8: the witness to record in the peer's header. `is_proven` means that the peer has seen the
    /// leader's status record there, or that the previous pairing had such proof. Without proof, the hosts
    /// may have two clones of the witness, and each could win a claim on its own.
    pub fn witness_of_peer(self, named: Option<WitnessId>, is_proven: bool) -> Option<WitnessId> {
        if is_proven || !self.hold(Rule::ProveWitness) {
            named
        } else {
            None
        }
    }

    /// C9: whether a read asks the peer for this block.
    pub fn heals_read(self, ours: Condition) -> bool {
        ours != Condition::Intact && self.hold(Rule::HealReads)
    }

    /// C9: the direction in which to repair a block. Until the resync ends, the peer's block may be stale.
    pub const fn repair(self, ours: Condition, theirs: Condition, is_in_sync: bool) -> Repair {
        use Condition::{Intact, Invalid, Unreadable};
        match (ours, theirs) {
            (Intact, Intact) => self.arbitrate(None, is_in_sync),
            (Intact, _) | (Invalid, Invalid) => Repair::Give,
            (Invalid, Intact) if !self.hold(Rule::KeepIntact) => Repair::Give,
            (_, Intact) => Repair::Take,
            (Unreadable, _) | (_, Unreadable) => Repair::Leave,
        }
    }

    /// C9: whether the leader reads its block again before it takes the peer's. In a resync, one misread
    /// would otherwise replace a current block by a stale one.
    pub const fn reads_again(self, is_in_sync: bool) -> bool {
        !is_in_sync && self.hold(Rule::ReadAgain)
    }

    /// C11, C12: whether a write may go to the disk. After a crash, the next resync would skip an unmarked
    /// write, and a rollback could not undo an unsaved one.
    pub const fn may_write(self, is_marked: bool, is_saved: bool) -> bool {
        (is_marked || !self.hold(Rule::MarkFirst)) && (is_saved || !self.hold(Rule::SaveFirst))
    }

    /// C11: whether a bitmap is valid. Release 0.5.0 and the offline tools keep none, and their labels
    /// name none.
    pub const fn trusts_bitmap(self, is_named: bool) -> bool {
        is_named || !self.hold(Rule::NamedBitmap)
    }

    /// C11: the newest sync point that both replicas know, by its index in each list.
    pub fn shared_point<P: PartialEq>(
        self,
        ours: [Option<P>; 2],
        theirs: [Option<P>; 2],
    ) -> Option<[usize; 2]> {
        // Index 1 is the newer point, so the newest combination comes first.
        [[1, 1], [1, 0], [0, 1], [0, 0]]
            .into_iter()
            .find(|&[own, other]| {
                ours[own].is_some() && (ours[own] == theirs[other] || !self.hold(Rule::SharedPoint))
            })
    }

    /// C11: whether a resync compares a region, by the marks since the shared point. The peer's marks count
    /// too, because it may hold unacknowledged writes that the leader never got.
    pub const fn must_compare(self, we_marked: bool, they_marked: bool) -> bool {
        we_marked || (they_marked && self.hold(Rule::BothBitmaps))
    }

    /// C12: whether an invitation begins a new undo file. After an interrupted resync, only the existing
    /// file leads back to a consistent state.
    pub const fn starts_undo(self, is_consistent: bool) -> bool {
        is_consistent || !self.hold(Rule::KeepUndo)
    }

    /// C12: whether to keep a block's undo entry. Only the first one holds the content from before the
    /// resync.
    pub const fn keeps_undo_entry(self, exists: bool) -> bool {
        exists && self.hold(Rule::SaveOnce)
    }

    /// C13: whether the versions of the peer's blocks can be compared with the leader's in a resync.
    pub const fn shares_history(self, descends_from_same_state: bool) -> bool {
        descends_from_same_state || !self.hold(Rule::SameHistory)
    }

    /// C13: decides between two intact blocks that differ.
    pub const fn arbitrate(self, newer: Option<Newer>, is_in_sync: bool) -> Repair {
        match newer {
            // Either block could be the lost write, so neither is destroyed.
            None if is_in_sync => Repair::Leave,
            // In a resync, a newer block on the peer is usually a write that was never acknowledged. It
            // wins only if the leader's disk is known to have had it.
            Some(Newer::Theirs { was_acknowledged })
                if self.hold(Rule::NewerWins)
                    && (is_in_sync || was_acknowledged || !self.hold(Rule::OnlyAcknowledged)) =>
            {
                Repair::Take
            }
            _ => Repair::Give,
        }
    }

    /// C16: whether the leader may copy a block from the peer. `is_leap_ahead` means that the block's
    /// generation shows a later promotion. A block of an abandoned history has a valid checksum, but would
    /// corrupt the leader's store.
    pub fn may_take(self, lineage: Lineage, is_leap_ahead: bool) -> bool {
        lineage == Lineage::Shared
            || (lineage == Lineage::SamePairing && !is_leap_ahead)
            || !self.hold(Rule::OwnHistory)
    }

    /// C17: the term that a leader with this header must exceed. It follows from the epoch, so it holds
    /// whichever election blocks the host starts with.
    pub fn term_floor(self, header: &Head) -> Term {
        let leaps = header.epoch / EPOCHS_PER_LEAP * u64::from(self.hold(Rule::TermLeap));
        // The cap leaves half of all terms for later elections.
        Term(leaps.saturating_mul(TERMS_PER_LEAP).min(TERM_MAX / 2))
    }

    /// C16: overrides C9 and C13 for a block from another history. Even a blank or corrupt block
    /// overwrites it, because it could otherwise serve as a repair source once the replicas are in sync.
    pub fn confine(self, repair: Repair, lineage: Lineage, is_leap_ahead: bool) -> Repair {
        if self.may_take(lineage, is_leap_ahead) {
            repair
        } else {
            Repair::Give
        }
    }
}
