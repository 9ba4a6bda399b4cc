//! Converts etcd's `key` and `range_end` to a key range of the store. etcd allows bounds of any length,
//! so overlong ones are replaced by equivalent bounds within the store's key limit.

use bytes::Bytes;
use ostrakon_host::kv::Keys;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Span {
    One(Bytes),
    Between(Bytes, Bytes),
    From(Bytes),
}

/// As `range_end`, this means all keys from `key` on.
pub(crate) const NO_END: &[u8] = &[0];

impl Span {
    const NONE: Self = Self::Between(Bytes::new(), Bytes::new());

    /// The bounds may be longer than `key_bytes`, the store's limit.
    pub(crate) fn new(key: Bytes, range_end: Bytes, key_bytes: usize) -> Self {
        if range_end.is_empty() {
            return if key.len() <= key_bytes {
                Self::One(key)
            } else {
                Self::NONE
            };
        }

        match (
            shorten(key, key_bytes),
            Some(range_end)
                .filter(|end| end != NO_END)
                .and_then(|end| shorten(end, key_bytes)),
        ) {
            (None, _) => Self::NONE,
            (Some(start), None) => Self::From(start),
            (Some(start), Some(end)) => Self::Between(start, end),
        }
    }

    pub(crate) fn keys(&self) -> Keys<'_> {
        match self {
            Self::One(key) => Keys::One(key),
            Self::Between(start, end) => Keys::Between(start, end),
            Self::From(start) => Keys::From(start),
        }
    }

    /// A deep copy, which does not keep the request's buffer alive.
    pub(crate) fn copied(&self) -> Self {
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        match self {
            Self::One(key) => Self::One(copy(key)),
            Self::Between(start, end) => Self::Between(copy(start), copy(end)),
            Self::From(start) => Self::From(copy(start)),
        }
    }

    pub(crate) const fn is_one(&self) -> bool {
        matches!(self, Self::One(_))
    }
}

/// A bound of at most `key_bytes` that divides all storable keys in the same way. `None` is above all keys.
fn shorten(bound: Bytes, key_bytes: usize) -> Option<Bytes> {
    if bound.len() <= key_bytes {
        Some(bound)
    } else {
        above_prefix(&bound[..key_bytes])
    }
}

/// The lowest key above all that begin with `prefix`.
pub(crate) fn above_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|&byte| byte != u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat().into())
}

#[cfg(test)]
mod tests {
    use ostrakon_core::store::KEY_BYTES_MAX;

    use super::*;

    #[test]
    fn span_matches_etcd_range_semantics() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut word = |extra: usize| {
            let filler = random.choice([b'a', u8::MAX]).unwrap();
            let long = random.bool();
            let mut word = vec![filler; if long { KEY_BYTES_MAX - 2 } else { 0 }];
            word.extend(
                (0..random.usize(1..=2 + extra)).map(|_| random.choice([0, b'a', b'b', u8::MAX]).unwrap()),
            );
            Bytes::from(word)
        };
        for _ in 0..20_000 {
            let start = word(2);
            let end = word(2);
            let key = word(0);
            let span = Span::new(start.clone(), end.clone(), KEY_BYTES_MAX);
            assert!(span.keys().longest_bytes() <= KEY_BYTES_MAX);
            assert_eq!(
                span.keys().contains(&key),
                key >= start && (end == NO_END || key < end)
            );
            assert_eq!(
                Span::new(start.clone(), Bytes::new(), KEY_BYTES_MAX)
                    .keys()
                    .contains(&key),
                key == start
            );
        }
    }
}
