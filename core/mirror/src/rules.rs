//! The decisions that the safety of two replicas rests on. The model and the mirror both call them.

use core::num::NonZeroU64;

use serde::{Deserialize, Serialize};

/// Names one witness. A witness that is made anew gets another.
pub type WitnessId = NonZeroU64;

/// Names one invitation.
pub type PairId = NonZeroU64;

/// Names one sync point (C11).
pub type SyncPointId = NonZeroU64;

/// Whether a replica counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// It does not count.
    #[default]
    Behind,
    /// It was current in its epoch. The other replica may have gone alone since.
    Paired,
    /// It is the only current replica.
    Alone,
}

/// The durable state of a replica. The default is that of a blank one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Head {
    /// Whether the replica counts.
    pub standing: Standing,
    /// Grows with each pairing.
    pub epoch: u64,
    /// The last invitation.
    pub pair: Option<PairId>,
    /// The witness at which this replica may claim.
    pub witness: Option<WitnessId>,
}

/// Orders the heads of all replicas that have ever counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Rank {
    /// That of the head.
    pub epoch: u64,
    /// Within an epoch, a replica goes from paired to alone.
    pub is_alone: bool,
}

impl Head {
    /// `None` for a replica that is behind.
    pub fn rank(&self) -> Option<Rank> {
        (self.standing != Standing::Behind).then_some(Rank {
            epoch: self.epoch,
            is_alone: self.standing == Standing::Alone,
        })
    }

    /// The same head with another standing.
    #[must_use]
    pub const fn with(self, standing: Standing) -> Self {
        Self { standing, ..self }
    }
}

/// What a leader offers before a resync.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Invitation {
    /// The epoch of the new pair.
    pub epoch: u64,
    /// Its id.
    pub pair: PairId,
}

impl Invitation {
    /// The head of a replica in the new pair (C8).
    pub const fn paired(self, witness: Option<WitnessId>) -> Head {
        Head {
            standing: Standing::Paired,
            epoch: self.epoch,
            pair: Some(self.pair),
            witness,
        }
    }
}

/// The content of a slot of the witness.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Slot {
    /// The witness that the slot belongs to.
    pub witness: WitnessId,
    /// The last epoch that was claimed in it, or 0.
    pub epoch: u64,
}

/// One of the two readings of a claim.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reading {
    /// Before the own slot is written.
    Before,
    /// When that write is durable.
    After,
}

/// What a request of the store does.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Access {
    /// It reads.
    Read,
    /// It writes or flushes.
    Write,
}

/// The peer's answer to a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Confirmation {
    /// The peer was not asked, or the session has ended since.
    #[default]
    Unasked,
    /// It is due.
    Awaited,
    /// It has come.
    Given,
}

/// Why a head is written.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Occasion {
    /// The host begins to lead or to follow.
    Role,
    /// The resync has ended.
    Pair,
    /// No block depends on the new head.
    Other,
}

/// One block of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Condition {
    /// Its checksum and its place are right.
    Intact,
    /// It is corrupt, or was never written.
    Invalid,
    /// The disk cannot read it.
    Unreadable,
}

/// What happens to a block that differs between the replicas.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Repair {
    /// The peer gets the leader's block.
    Give,
    /// The leader gets the peer's.
    Take,
    /// Both stay.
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
    /// By the two heads before the invitation. A promoted replica has no pair, and an outranked one has
    /// dropped its own.
    pub fn of_heads(own: &Head, theirs: &Head) -> Self {
        let was_paired_together: bool =
            own.pair.is_some() && own.epoch == theirs.epoch && theirs.pair.or(own.pair) == own.pair;
        // The leader pairs first. Until its own flush, the peer can lose the resync's writes, and
        // keeps the head of the invitation, which names no witness.
        let has_paired: bool = theirs.standing == Standing::Paired || theirs.witness.is_some();
        match was_paired_together && has_paired {
            true => Self::SamePairing,
            false => Self::Unrelated,
        }
    }
}

/// A promotion skips a multiple of so many generations and checkpoints.
pub const GENERATIONS_PER_LEAP: u64 = 1 << 20;

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A part of a rule, which a test can leave out.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Rule { $($(#[$doc])* $name,)* }

        impl Rule {
            /// Each of them.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

rules! {
    /// C1: a host leads or follows, and never does both.
    OneRole,
    /// C1: a role begins when the writes of the last one have ended.
    OwnWritesEnd,
    /// C1: a role begins with a flush.
    FlushFirst,
    /// C1: a claim ends with its role.
    ForgetClaim,
    /// C2: a replica that is behind never leads.
    BehindNeverLeads,
    /// C3: a write waits for the peer.
    WaitForPeer,
    /// C3: the peer writes as durably as the leader.
    PeerDurable,
    /// C3: a read waits for the peer.
    ConfirmReads,
    /// C4: a claim begins with a reading.
    ReadBefore,
    /// C4: a claim ends with a reading.
    ReadAfter,
    /// C4: a claim of a later epoch counts too.
    OrHigher,
    /// C4: successive epochs have different slots.
    OwnSlot,
    /// C4: only the witness of the head counts.
    NamedWitness,
    /// C5: the peer can consent in place of the witness.
    Consent,
    /// C5: the peer is behind before it answers.
    ConsentDurable,
    /// C5: of two hosts that have asked each other, only one consents.
    OneConsent,
    /// C5: only the peer of the same invitation consents.
    SamePair,
    /// C5: each invitation has another id.
    RandomPair,
    /// C5, C6: a replica that is alone refuses each session.
    AloneRefuses,
    /// C6: the peer takes the id of the new pair before the resync.
    BehindFirst,
    /// C6: no pairing skips the resync.
    AlwaysResync,
    /// C6: requests go to the peer during the resync.
    ForwardInResync,
    /// C7: work on the same blocks waits.
    RangeLock,
    /// C8: the leader is paired before its peer.
    LeaderFirst,
    /// C8: the peer flushes before it is paired.
    FlushResync,
    /// C8: the peer names the witness only if it has seen a write of the leader there.
    ProveWitness,
    /// C9: a read heals a corrupt block.
    HealReads,
    /// C9: a corrupt block never replaces a whole one.
    KeepIntact,
    /// C9: a block is read again before that of an older replica replaces it.
    ReadAgain,
    /// C10: a replica is behind once it hears of a higher rank.
    HeedRank,
    /// C11: a write waits until its region is durably marked.
    MarkFirst,
    /// C11: a resync also compares what only the peer has marked.
    BothBitmaps,
    /// C11: without a shared sync point, a resync compares everything.
    SharedPoint,
    /// C11: a bitmap counts only if the label names it.
    NamedBitmap,
    /// C11: a sync point is recorded after a flush.
    FlushSyncPoint,
    /// C11: writes under way stay marked across a sync point.
    KeepOpenWrites,
    /// C11: so do the regions that the resync has not compared.
    KeepUncompared,
    /// C12: a write waits until the undo file has the old block.
    SaveFirst,
    /// C12: an entry of the undo file is never replaced.
    SaveOnce,
    /// C12: a resumed resync keeps the undo file of the first attempt.
    KeepUndo,
    /// C13: after a lost write, the newer block wins.
    NewerWins,
    /// C13: in a resync, the peer's block wins only if both disks had acknowledged it.
    OnlyAcknowledged,
    /// C13: and only if both replicas have the same history.
    SameHistory,
    /// C14: after split brain, no host begins to lead.
    HaltOnSplit,
    /// C16: no block of an abandoned history reaches the leader, or survives the resync.
    OwnHistory,
}

/// The rules that hold.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Rules {
    /// One bit for each rule that is left out.
    missing: u64,
}

const _: () = assert!(Rule::ALL.len() <= u64::BITS as usize);

impl Rules {
    /// All rules.
    pub const ALL: Self = Self { missing: 0 };

    /// For tests: the same without one rule.
    #[must_use]
    pub const fn without(self, rule: Rule) -> Self {
        let missing = self.missing | 1 << rule as u32;
        Self { missing }
    }

    /// Whether a rule holds.
    pub const fn hold(self, rule: Rule) -> bool {
        self.missing >> rule as u32 & 1 == 0
    }

    /// C1.
    pub const fn may_take_role(self, has_open_writes: bool) -> bool {
        !has_open_writes || !self.hold(Rule::OwnWritesEnd)
    }

    /// C1, C8: whether the replica is flushed before its head is written.
    pub const fn flushes_for(self, occasion: Occasion) -> bool {
        match occasion {
            Occasion::Role => self.hold(Rule::FlushFirst),
            Occasion::Pair => self.hold(Rule::FlushResync),
            Occasion::Other => false,
        }
    }

    /// C2.
    pub fn may_lead(self, head: &Head) -> bool {
        head.standing != Standing::Behind || !self.hold(Rule::BehindNeverLeads)
    }

    /// C3: whether a request may end, once the own disk has carried it out.
    pub fn may_complete(self, access: Access, confirmation: Confirmation, is_alone: bool) -> bool {
        let needs_peer = self.hold(match access {
            Access::Read => Rule::ConfirmReads,
            Access::Write => Rule::WaitForPeer,
        });
        !needs_peer
            || confirmation == Confirmation::Given
            || confirmation == Confirmation::Unasked && is_alone
    }

    /// C3: whether the peer's write is durable when it answers.
    pub const fn is_durable_at_peer(self, durable: bool) -> bool {
        durable && self.hold(Rule::PeerDurable)
    }

    /// C4: the slot of an epoch, among so many.
    pub const fn slot(self, epoch: u64, slots: u64) -> u64 {
        if self.hold(Rule::OwnSlot) {
            epoch % slots
        } else {
            0
        }
    }

    /// C4.
    pub fn may_claim_at(self, head: &Head, witness: WitnessId) -> bool {
        match self.hold(Rule::NamedWitness) {
            true => head.witness == Some(witness),
            false => head.witness.is_some(),
        }
    }

    /// C4: whether a claim goes on after a reading of the other seat's slot.
    pub fn passes(self, reading: Reading, head: &Head, found: Slot) -> bool {
        let counts = self.hold(match reading {
            Reading::Before => Rule::ReadBefore,
            Reading::After => Rule::ReadAfter,
        });
        let is_taken = found.epoch == head.epoch || found.epoch > head.epoch && self.hold(Rule::OrHigher);
        self.may_claim_at(head, found.witness) && !(counts && is_taken)
    }

    fn refuses_sessions(self, own: &Head) -> bool {
        own.standing == Standing::Alone && self.hold(Rule::AloneRefuses)
    }

    /// C5: the head that a peer writes before it consents. `None` if it refuses.
    pub fn consent(self, own: &Head, pair: PairId) -> Option<Head> {
        let is_same_pair = own.pair == Some(pair) || !self.hold(Rule::SamePair);
        let standing = match self.hold(Rule::ConsentDurable) {
            true => Standing::Behind,
            false => own.standing,
        };
        (self.hold(Rule::Consent) && is_same_pair && !self.refuses_sessions(own))
            .then_some(own.with(standing))
    }

    /// C5: whether a host may consent to a leader with the ballot `theirs`. It `leads` with a ballot, or
    /// has `asked` with one. That question may still be under way when the leadership has ended.
    pub fn gives_way<B: Ord>(self, leads: Option<B>, asked: Option<B>, theirs: B) -> bool {
        leads.max(asked.filter(|_| self.hold(Rule::OneConsent))) < Some(theirs)
    }

    /// C6.
    pub fn invitation(self, own: &Head, random: PairId) -> Invitation {
        let epoch = own.epoch + 1;
        let pair = PairId::new(epoch).filter(|_| !self.hold(Rule::RandomPair));
        Invitation {
            epoch,
            pair: pair.unwrap_or(random),
        }
    }

    /// C6: the head that a peer writes before it accepts. `None` if it refuses.
    pub fn accept(self, own: &Head, invitation: Invitation) -> Option<Head> {
        let head = match self.hold(Rule::BehindFirst) {
            true => invitation.paired(None).with(Standing::Behind),
            false => *own,
        };
        (!self.refuses_sessions(own)).then_some(head)
    }

    /// C6: whether a request goes to a peer that has accepted.
    pub const fn forwards(self, is_in_sync: bool) -> bool {
        is_in_sync || self.hold(Rule::ForwardInResync)
    }

    /// C7: whether work waits for earlier work.
    pub const fn must_wait(self, share_blocks: bool, both_only_read: bool) -> bool {
        share_blocks && !both_only_read && self.hold(Rule::RangeLock)
    }

    /// C8: the witness in the peer's head. `is_proven` if the peer has seen the leader's card there.
    pub fn witness_of_peer(self, named: Option<WitnessId>, is_proven: bool) -> Option<WitnessId> {
        named.filter(|_| is_proven || !self.hold(Rule::ProveWitness))
    }

    /// C9: whether a read asks the peer for this block.
    pub fn heals_read(self, ours: Condition) -> bool {
        ours != Condition::Intact && self.hold(Rule::HealReads)
    }

    /// C9. Until the resync has ended, the peer's block may be old.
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

    /// C9: whether the leader reads its block again before it takes the peer's.
    pub const fn reads_again(self, is_in_sync: bool) -> bool {
        !is_in_sync && self.hold(Rule::ReadAgain)
    }

    /// C10: the head of a replica that has heard of this rank. `None` if its head stays.
    pub fn outranked(self, own: &Head, newest: Rank) -> Option<Head> {
        // Without its pair, the replica cannot consent to another old one.
        let behind = Head {
            pair: None,
            ..own.with(Standing::Behind)
        };
        (own.rank()? < newest && self.hold(Rule::HeedRank)).then_some(behind)
    }

    /// C11, C12: whether a write may go to the disk.
    pub const fn may_write(self, is_marked: bool, is_saved: bool) -> bool {
        (is_marked || !self.hold(Rule::MarkFirst)) && (is_saved || !self.hold(Rule::SaveFirst))
    }

    /// C11. Release 0.5.0 and the offline tools keep no bitmap, and their labels name none.
    pub const fn trusts_bitmap(self, is_named: bool) -> bool {
        is_named || !self.hold(Rule::NamedBitmap)
    }

    /// C11: the newest sync point that both replicas know, by its index in each list.
    pub fn shared_point<P: PartialEq>(
        self,
        ours: [Option<P>; 2],
        theirs: [Option<P>; 2],
    ) -> Option<[usize; 2]> {
        [[1, 1], [1, 0], [0, 1], [0, 0]]
            .into_iter()
            .find(|&[own, other]| {
                ours[own].is_some() && (ours[own] == theirs[other] || !self.hold(Rule::SharedPoint))
            })
    }

    /// C11: whether a resync compares a region, by the marks since the shared point.
    pub const fn must_compare(self, we_marked: bool, they_marked: bool) -> bool {
        we_marked || they_marked && self.hold(Rule::BothBitmaps)
    }

    /// C12: whether an invitation begins a new undo file.
    pub const fn starts_undo(self, is_consistent: bool) -> bool {
        is_consistent || !self.hold(Rule::KeepUndo)
    }

    /// C12.
    pub const fn keeps_undo_entry(self, exists: bool) -> bool {
        exists && self.hold(Rule::SaveOnce)
    }

    /// C13: whether the numbers in the peer's blocks can be compared with the leader's in a resync.
    pub const fn shares_history(self, descends_from_same_state: bool) -> bool {
        descends_from_same_state || !self.hold(Rule::SameHistory)
    }

    /// C13: decides between two intact blocks that differ.
    pub const fn arbitrate(self, newer: Option<Newer>, is_in_sync: bool) -> Repair {
        match newer {
            None if is_in_sync => Repair::Leave,
            Some(Newer::Theirs { was_acknowledged })
                if self.hold(Rule::NewerWins)
                    && (is_in_sync || was_acknowledged || !self.hold(Rule::OnlyAcknowledged)) =>
            {
                Repair::Take
            }
            _ => Repair::Give,
        }
    }

    /// C16: whether the leader may take a block. `is_leap_ahead` if a promotion has written it since.
    pub fn may_take(self, lineage: Lineage, is_leap_ahead: bool) -> bool {
        lineage == Lineage::Shared
            || lineage == Lineage::SamePairing && !is_leap_ahead
            || !self.hold(Rule::OwnHistory)
    }

    /// C16: overrules C9 and C13. A foreign block is overwritten even by a blank or a corrupt one, because
    /// it could be taken once the replicas are in sync.
    pub fn confine(self, repair: Repair, lineage: Lineage, is_leap_ahead: bool) -> Repair {
        match self.may_take(lineage, is_leap_ahead) {
            true => repair,
            false => Repair::Give,
        }
    }

    /// C16: whether the target of a resync withholds its blocks. A promoted leader of release 0.5.0 or
    /// 0.6.0 would take them.
    pub const fn withholds_from(self, leader: &Head) -> bool {
        leader.pair.is_none() && self.hold(Rule::OwnHistory)
    }

    /// C14: whether the rank of the other seat proves split brain.
    pub fn is_split(self, own: &Head, theirs: Option<Rank>) -> bool {
        own.standing == Standing::Alone && own.rank() == theirs && self.hold(Rule::HaltOnSplit)
    }
}
