//! The random source.

use std::convert::Infallible;

use ostrakon_kit::rand_core::{Rng, TryCryptoRng, TryRng};

use crate::boot::with_world;

/// Bytes that follow from the pair's seed, and differ for each board and boot. They stand in for a hardware
/// generator, so this is a `TryCryptoRng`, but they are no secret.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Random;

impl Random {
    /// For `Board::random`. Always returns `true`.
    pub fn fill(self, bytes: &mut [u8]) -> bool {
        with_world(|world, slot| world.board(slot).random.fill_bytes(bytes));
        true
    }
}

impl TryRng for Random {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(with_world(|world, slot| world.board(slot).random.next_u32()))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(with_world(|world, slot| world.board(slot).random.next_u64()))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.fill(bytes);
        Ok(())
    }
}

impl TryCryptoRng for Random {}
