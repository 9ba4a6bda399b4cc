//! Gives client hosts the time to boot after a site's power failure, so that they can report their ended clients.
//!
//! A voter that starts cannot tell whether the listed clients have lost their power with it. So it awaits each,
//! until that client connects or leaves the table. If any voter awaits none, no client can have lost its power
//! together with all voters, and the others stop waiting too.

use std::collections::BTreeSet;

use ostrakon_core::durable::{FenceStage, FencedClient};
use ostrakon_core::{Duration, Instant, Rid};

/// How much longer than a voter's host a client's may take to boot.
pub(super) const BOOT_ALLOWANCE: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct BootAllowance {
    until: Instant,
    /// `None` until this voter has first seen the table.
    awaited: Option<BTreeSet<Rid>>,
}

impl BootAllowance {
    pub(super) fn new(started_at: Instant) -> Self {
        Self {
            until: started_at + BOOT_ALLOWANCE,
            awaited: None,
        }
    }

    pub(super) fn note_table(&mut self, table: impl Iterator<Item = FencedClient>) {
        let unconfirmed = table.filter(|client| client.stage != FenceStage::Confirmed);
        self.note_listed(unconfirmed.map(|client| client.rid).collect());
    }

    fn note_listed(&mut self, listed: BTreeSet<Rid>) {
        match &mut self.awaited {
            Some(awaited) => awaited.retain(|client| listed.contains(client)),
            None => self.awaited = Some(listed),
        }
    }

    pub(super) fn note_connections(&mut self, mut is_connected: impl FnMut(Rid) -> bool) {
        if let Some(awaited) = &mut self.awaited {
            awaited.retain(|&client| !is_connected(client));
        }
    }

    /// Another voter awaits no client.
    pub(super) fn end(&mut self) {
        self.awaited = Some(BTreeSet::new());
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        now >= self.until || self.awaited.as_ref().is_some_and(BTreeSet::is_empty)
    }

    pub(super) fn delays_fence(&self, now: Instant, client: Rid) -> bool {
        now < self.until
            && self
                .awaited
                .as_ref()
                .is_none_or(|awaited| awaited.contains(&client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant(1_000);

    fn rid(number: u64) -> Rid {
        Rid::new(number).unwrap()
    }

    #[test]
    fn only_clients_from_before_the_start_are_awaited_until_they_connect_or_the_time_ends() {
        let mut allowance = BootAllowance::new(START);
        allowance.note_listed([1, 2, 3].map(rid).into());
        allowance.note_listed([2, 3, 4].map(rid).into());
        allowance.note_connections(|client| client == rid(2));

        let delayed = |now| [1, 2, 3, 4].map(|number| allowance.delays_fence(now, rid(number)));
        let end = START + BOOT_ALLOWANCE;
        assert_eq!(delayed(Instant(end.0 - 1)), [false, false, true, false]);
        assert_eq!(delayed(end), [false; 4]);
        assert!(!allowance.is_over(START) && allowance.is_over(end));
    }

    #[test]
    fn voter_that_has_not_seen_the_table_ends_no_other_voters_wait() {
        let mut allowance = BootAllowance::new(START);
        assert!(!allowance.is_over(START));

        allowance.end();
        allowance.note_listed([rid(1)].into());
        assert!(allowance.is_over(START));
    }
}
