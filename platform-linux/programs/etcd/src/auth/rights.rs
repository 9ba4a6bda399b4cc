//! Permission checks. The permissions of a user's roles are merged into sorted key intervals, one set for
//! reads and one for writes. A requested range must lie within one interval.

use std::sync::OnceLock;

use bytes::Bytes;
use prost::Message;

use super::ROOT;
use crate::error::AuthError;
use crate::proto::{Directory, PermissionType, User};
use crate::store::NO_END;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Right {
    Read,
    Write,
}

/// A required permission on a key range, in etcd's `key` and `range_end` notation.
#[derive(Clone, Debug)]
pub(crate) struct RequiredPermission {
    pub(crate) right: Right,
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
}

impl Right {
    pub(crate) fn on(self, key: &Bytes, range_end: &Bytes) -> RequiredPermission {
        RequiredPermission {
            right: self,
            key: key.clone(),
            range_end: range_end.clone(),
        }
    }
}

/// The exclusive end of an interval.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
// The derived order depends on the order of the variants: `Open` is above every key.
enum End {
    At(Bytes),
    Open,
}

fn end_of(key: &Bytes, range_end: &Bytes) -> End {
    match &range_end[..] {
        // An empty `range_end` means a single key. The next possible key is that key plus a zero byte.
        [] => End::At([key, &[0][..]].concat().into()),
        NO_END => End::Open,
        _ => End::At(range_end.clone()),
    }
}

/// Sorted key intervals that neither overlap nor touch.
#[derive(Debug)]
struct KeySet(Vec<(Bytes, End)>);

impl KeySet {
    fn of(mut intervals: Vec<(Bytes, End)>) -> Self {
        // etcd 3.4 could store permissions with an empty key or range. They grant nothing.
        intervals.retain(|(start, end)| !start.is_empty() && End::At(start.clone()) < *end);
        intervals.sort();
        // Merge each interval into the previous one if they touch or overlap.
        intervals.dedup_by(|(start, end), (_, earlier_end)| {
            let touches = End::At(start.clone()) <= *earlier_end;
            if touches && *end > *earlier_end {
                earlier_end.clone_from(end);
            }
            touches
        });
        Self(intervals)
    }

    /// The end of the interval that contains this key.
    fn end_around(&self, key: &Bytes) -> Option<&End> {
        // The intervals are sorted and disjoint, so only the last that starts at or before `key` can match.
        let (_, end) = self.0[..self.0.partition_point(|(start, _)| start <= key)].last()?;
        (End::At(key.clone()) < *end).then_some(end)
    }

    fn covers(&self, key: &Bytes, range_end: &Bytes) -> bool {
        self.end_around(key)
            .is_some_and(|end| end_of(key, range_end) <= *end)
    }
}

/// The user directory, with each user's permitted key ranges computed on first use.
#[derive(Debug)]
pub(crate) struct Users {
    pub(crate) directory: Directory,
    /// For each user, and for each [`Right`].
    keys: Vec<OnceLock<[KeySet; 2]>>,
}

impl Users {
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let mut directory = Directory::decode(bytes).ok()?;
        directory.sort();
        Some(Self {
            keys: directory.users.iter().map(|_| OnceLock::new()).collect(),
            directory,
        })
    }

    fn keys_of(&self, index: usize, right: Right) -> &KeySet {
        let keys = self.keys[index].get_or_init(|| {
            [PermissionType::Read, PermissionType::Write].map(|kind| self.granted_keys(index, kind))
        });
        &keys[right as usize]
    }

    /// Merges the permissions of this kind from all roles of the user at `index`.
    fn granted_keys(&self, index: usize, kind: PermissionType) -> KeySet {
        let roles = self.directory.users[index]
            .roles
            .iter()
            .filter_map(|name| self.directory.role(name).ok());
        let kinds = [kind, PermissionType::ReadWrite].map(i32::from);
        let granted = roles
            .flat_map(|role| &role.permissions)
            .filter(|granted| kinds.contains(&granted.perm_type));
        KeySet::of(
            granted
                .map(|granted| (granted.key.clone(), end_of(&granted.key, &granted.range_end)))
                .collect(),
        )
    }

    /// Looks up a name that a token or a client certificate has authenticated.
    pub(crate) fn identity(&self, name: Option<&[u8]>) -> Identity {
        match name.map(|name| self.directory.user_index(name)) {
            None => Identity::Anonymous,
            Some(Ok(index)) => Identity::User(index),
            Some(Err(_)) => Identity::Unknown,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Identity {
    Anonymous,
    /// The client certificate's name matches no user.
    Unknown,
    /// The index in the directory.
    User(usize),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Rights<'a> {
    /// Authentication is off.
    All,
    Of(&'a Users, Identity),
}

impl<'a> Rights<'a> {
    pub(crate) fn user(self) -> Option<&'a User> {
        match self {
            Self::Of(users, Identity::User(index)) => users.directory.users.get(index),
            _ => None,
        }
    }

    pub(crate) const fn demand_authenticated(self) -> Result<(), AuthError> {
        match self {
            Self::Of(_, Identity::Anonymous) => Err(AuthError::UserEmpty),
            _ => Ok(()),
        }
    }

    pub(crate) fn demand_root(self) -> Result<(), AuthError> {
        self.demand_authenticated()?;
        match (self, self.user()) {
            (Self::All, _) => Ok(()),
            (_, None) => Err(AuthError::UserNotFound),
            (_, Some(user)) if user.has_role(ROOT) => Ok(()),
            (_, Some(_)) => Err(AuthError::Denied),
        }
    }

    pub(crate) fn is_unlimited(self) -> bool {
        self.demand_root().is_ok()
    }

    /// Requires a permission on one key. Returns the next key that lacks it, if there is one.
    pub(crate) fn demand_from(self, right: Right, key: &Bytes) -> Result<Option<&'a Bytes>, AuthError> {
        self.demand_authenticated()?;
        if self.is_unlimited() {
            return Ok(None);
        }

        let end = match self {
            Self::Of(users, Identity::User(index)) => users.keys_of(index, right).end_around(key),
            _ => None,
        };
        match end.ok_or(AuthError::Denied)? {
            End::At(end) => Ok(Some(end)),
            End::Open => Ok(None),
        }
    }

    pub(crate) fn demand(self, need: &RequiredPermission) -> Result<(), AuthError> {
        self.demand_authenticated()?;
        if self.is_unlimited() {
            return Ok(());
        }

        match self {
            Self::Of(users, Identity::User(index))
                if users
                    .keys_of(index, need.right)
                    .covers(&need.key, &need.range_end) =>
            {
                Ok(())
            }
            _ => Err(AuthError::Denied),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_covered_if_each_of_its_keys_is_in_a_permission() {
        let words = [&b"\0\0"[..], b"a", b"a\0", b"a\0\0", b"ab", b"b", b"b\0", b"c"].map(Bytes::from_static);
        // Between any two words, and above all, lies one of these keys.
        let keys: Vec<_> = words
            .iter()
            .flat_map(|word| [word.clone(), [word, &[0][..]].concat().into()])
            .collect();
        let has = |(key, end): &(Bytes, Bytes), other: &Bytes| match &end[..] {
            [] => other == key,
            NO_END => other >= key,
            _ => other >= key && other < end,
        };
        let mut random = fastrand::Rng::with_seed(1);
        let mut range = || {
            let key = random.choice(&words).unwrap().clone();
            let ends = words
                .iter()
                .filter(|&end| *end > key)
                .cloned()
                .chain([Bytes::new(), NO_END.into()]);
            (
                key.clone(),
                random.choice(ends.into_iter().collect::<Vec<_>>()).unwrap(),
            )
        };
        for _ in 0..5_000 {
            let granted = [range(), range(), range()];
            let asked = range();
            let set = KeySet::of(
                granted
                    .iter()
                    .map(|(key, end)| (key.clone(), end_of(key, end)))
                    .collect(),
            );
            let expected = keys
                .iter()
                .all(|key| !has(&asked, key) || granted.iter().any(|range| has(range, key)));
            assert_eq!(set.covers(&asked.0, &asked.1), expected, "{granted:?} {asked:?}");
        }
    }
}
