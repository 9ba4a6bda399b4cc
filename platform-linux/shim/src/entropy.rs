//! The platform's random source, getrandom(2). Core has no entropy of its own, so its ids, keys and seeds
//! come from here.

use ostrakon_core::{Rid, VolumeId, VolumeKey};
use rustix::rand::GetRandomFlags;

/// Random bytes.
///
/// # Panics
/// If getrandom(2) fails. There is no fallback, because ids are unique only if they are random.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let mut filled = 0;
    while filled < N {
        filled += rustix::io::retry_on_intr(|| {
            rustix::rand::getrandom(&mut bytes[filled..], GetRandomFlags::empty())
        })
        .expect("getrandom works on every kernel since 3.17");
    }
    bytes
}

/// A new random node ID. A node needs a fresh one each time it joins the cluster.
#[doc(alias = "mount id")]
pub fn rid() -> Rid {
    loop {
        if let Some(rid) = Rid::new(u64::from_ne_bytes(bytes())) {
            return rid;
        }
    }
}

/// A new random volume id.
pub fn volume_id() -> VolumeId {
    VolumeId(bytes())
}

/// A new random volume key.
pub fn volume_key() -> VolumeKey {
    VolumeKey(bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_values_differ() {
        assert_ne!(bytes::<32>(), bytes::<32>());
        assert_ne!(rid(), rid());
        assert_ne!(volume_id(), volume_id());
    }
}
