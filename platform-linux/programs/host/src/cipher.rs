//! Chooses the ciphers that this host offers for its frames.

use ostrakon_core::{Mount, Service};

use super::HeapMemory;

/// Only a build with the gateway has the crate that implements AES.
#[cfg(not(feature = "ring"))]
pub(super) const fn with_fastest_cipher<S: Service>(mount: Mount<HeapMemory, S>) -> Mount<HeapMemory, S> {
    mount
}

#[cfg(feature = "ring")]
pub(super) fn with_fastest_cipher<S: Service>(mut mount: Mount<HeapMemory, S>) -> Mount<HeapMemory, S> {
    let has_aes_instructions = cfg_select! {
        target_arch = "x86_64" => {
            std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq")
        }
        // This feature includes the carry-less multiplication.
        target_arch = "aarch64" => { std::arch::is_aarch64_feature_detected!("aes") }
        _ => { false }
    };

    if has_aes_instructions {
        mount.offer_aes();
    }
    mount
}
