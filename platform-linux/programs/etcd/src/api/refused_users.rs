//! Tracks the local users whose calls the gateway keeps refusing, so that `ostrakon status` can name them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A user counts as a client after this many refused calls, which span at least [`PERSISTS_AFTER`].
const CALLS_MIN: u32 = 3;
const PERSISTS_AFTER: Duration = Duration::from_secs(10);

/// A user is forgotten after this long without a refused call.
const FORGET_AFTER: Duration = Duration::from_secs(60);

const USERS_MAX: usize = 64;

/// The refused calls of each user, by UID.
#[derive(Debug)]
pub(super) struct RefusedUsers(BTreeMap<u32, Calls>);

#[derive(Debug)]
struct Calls {
    count: u32,
    first: Instant,
    last: Instant,
}

impl RefusedUsers {
    pub(super) const NONE: Self = Self(BTreeMap::new());

    pub(super) fn note_call(&mut self, uid: u32, now: Instant) {
        self.forget_idle(now);
        if self.0.len() >= USERS_MAX && !self.0.contains_key(&uid) {
            return;
        }

        let calls = self.0.entry(uid).or_insert(Calls {
            count: 0,
            first: now,
            last: now,
        });
        calls.count = calls.count.saturating_add(1);
        calls.last = now;
    }

    /// The lowest UID that keeps calling.
    pub(super) fn persistent(&mut self, now: Instant) -> Option<u32> {
        self.forget_idle(now);
        let persists = |calls: &Calls| calls.count >= CALLS_MIN && calls.last - calls.first >= PERSISTS_AFTER;
        let (&uid, _) = self.0.iter().find(|(_, calls)| persists(calls))?;
        Some(uid)
    }

    fn forget_idle(&mut self, now: Instant) {
        self.0.retain(|_, calls| now - calls.last < FORGET_AFTER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_user_who_keeps_calling_is_reported() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (calls, now, is_reported) in [
            (&[0][..], 30, false),
            (&[0, 0, 1, 1, 2], 30, false),
            (&[0, 30], 30, false),
            (&[0, 70, 140], 140, false),
            (&[0, 5, 10], 10, true),
            (&[0, 50, 100], 159, true),
            (&[0, 50, 100], 160, false),
        ] {
            let mut users = RefusedUsers::NONE;
            for &seconds in calls {
                users.note_call(7, at(seconds));
            }
            assert_eq!(users.persistent(at(now)), is_reported.then_some(7), "{calls:?}");
        }
    }

    #[test]
    fn calls_of_different_users_do_not_add_up() {
        let start = Instant::now();
        let mut users = RefusedUsers::NONE;
        for uid in 0..200 {
            users.note_call(uid, start + Duration::from_millis(100) * uid);
        }
        assert_eq!(users.0.len(), USERS_MAX);
        assert_eq!(users.persistent(start + Duration::from_secs(20)), None);
    }
}
