//! CRC-32C (Castagnoli; RFC 3720 appendix B.4), pluggable because many platforms have an
//! instruction for it.

/// A routine that returns the CRC-32C of the given bytes. It must be exactly this checksum: core
/// computes the checksum of a block that ends with zeros from the checksum of the bytes before
/// them.
pub type Checksum = fn(&[u8]) -> u32;

/// The portable routine: a 16-slice table, about 2 µs for a block on a desktop.
pub fn portable(bytes: &[u8]) -> u32 {
    const CRC: crc::Crc<u32, crc::Table<16>> = crc::Crc::<u32, crc::Table<16>>::new(&crc::CRC_32_ISCSI);
    CRC.checksum(bytes)
}

/// Like [`portable`], with a table of 64 bytes instead of 16 KiB. It suits small firmware, and is
/// eight to sixteen times slower.
pub fn compact(bytes: &[u8]) -> u32 {
    /// The remainder of each value of four bits.
    const TABLE: [u32; 16] = {
        let mut table = [0; 16];
        let mut bits = 0;
        while bits < 16 {
            table[bits as usize] = times_x(times_x(times_x(times_x(bits))));
            bits += 1;
        }
        table
    };

    // The result is the same, and a search of shared memory would spend 40 % of its time below.
    if cfg!(ostrakon_sim) {
        return portable(bytes);
    }

    let shift = |sum: u32| (sum >> 4) ^ TABLE[sum as usize & 15];
    let add = |sum, &byte| shift(shift(sum ^ u32::from(byte)));
    bytes.iter().fold(ONES, add) ^ ONES
}

/// The polynomial in reflected form: the highest power is in the lowest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Initial value and final XOR of a CRC.
const ONES: u32 = u32::MAX;

/// A routine that returns the checksum of bytes that end with these zeros; `None` if they do not.
/// Quorum blocks are mostly zeros, so this routine decides how fast the region is verified.
pub type PaddedChecksum = fn(&[u8], Zeros, Checksum) -> Option<u32>;

/// The portable [`PaddedChecksum`]. It only checks the zeros, which is faster than summing them.
pub fn padded(bytes: &[u8], zeros: Zeros, checksum: Checksum) -> Option<u32> {
    let (before, end) = bytes.split_at_checked(bytes.len().checked_sub(zeros.bytes)?)?;
    all_zero(end).then(|| zeros.behind(checksum(before)))
}

pub(crate) fn all_zero(bytes: &[u8]) -> bool {
    // The fold has no early exit, so that it becomes vector code.
    bytes.iter().fold(0, |all, byte| all | byte) == 0
}

/// A run of zero bytes at the end of a block. One multiplication of polynomials extends a checksum
/// over the run.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Zeros {
    bytes: usize,
    /// x to the power of the number of zero bits, modulo the polynomial.
    power: u32,
}

impl Zeros {
    /// An empty run.
    pub const NONE: Self = Self {
        bytes: 0,
        // The polynomial 1. In reflected form, the lowest power is in the highest bit.
        power: 1 << 31,
    };

    /// This run, made longer by `bytes`.
    #[must_use]
    pub const fn and(self, bytes: usize) -> Self {
        let mut power = self.power;
        let mut bit = 0;
        while bit < 8 * bytes {
            power = times_x(power);
            bit += 1;
        }
        Self {
            bytes: self.bytes + bytes,
            power,
        }
    }

    /// The length of the run.
    pub const fn bytes(self) -> usize {
        self.bytes
    }

    /// Extends `checksum` over these zeros.
    #[must_use]
    pub const fn behind(self, checksum: u32) -> u32 {
        if self.bytes == 0 {
            return checksum;
        }
        // Undo the final XOR, advance the CRC register over the zero bits, and apply the XOR again.
        product(checksum ^ ONES, self.power) ^ ONES
    }
}

/// A table of `N` runs of zeros: an empty one, and each further one longer by `STEP` bytes.
pub(crate) struct ZeroRuns<const STEP: usize, const N: usize>([u32; N]);

impl<const STEP: usize, const N: usize> ZeroRuns<STEP, N> {
    pub(crate) const fn new() -> Self {
        let mut powers = [0; N];
        let mut zeros = Zeros::NONE;
        let mut steps = 0;
        while steps < N {
            powers[steps] = zeros.power;
            zeros = zeros.and(STEP);
            steps += 1;
        }
        Self(powers)
    }

    /// The run of `steps` times `STEP` bytes.
    pub(crate) const fn get(&self, steps: usize) -> Zeros {
        Zeros {
            bytes: steps * STEP,
            power: self.0[steps],
        }
    }
}

/// A polynomial times x. The lowest power is in the highest bit.
const fn times_x(factor: u32) -> u32 {
    // Negating the bit that is shifted out gives all ones or zero, which selects the reduction.
    (factor >> 1) ^ (POLYNOMIAL & (factor & 1).wrapping_neg())
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
const fn product(one: u32, mut other: u32) -> u32 {
    let mut product = 0;
    let mut bit = 32;
    while bit > 0 {
        bit -= 1;
        product ^= other & (one >> bit & 1).wrapping_neg();
        other = times_x(other);
    }
    product
}

#[cfg(test)]
mod tests {
    use super::{Zeros, compact, padded, portable};

    #[test]
    fn matches_rfc_3720_test_vectors() {
        let mut ascending = [0; 32];
        let mut descending = [0; 32];
        for index in 0..32 {
            ascending[usize::from(index)] = index;
            descending[usize::from(index)] = 31 - index;
        }
        for (bytes, crc) in [
            ([0; 32], 0x8a91_36aa),
            ([0xff; 32], 0x62a8_ab43),
            (ascending, 0x46dd_794e),
            (descending, 0x113f_db5c),
        ] {
            assert_eq!(portable(&bytes), crc);
            assert_eq!(compact(&bytes), crc);
        }
        assert_eq!(portable(&[]), 0);
        assert_eq!(portable(b"123456789"), 0xe306_9283);
    }

    #[test]
    fn matches_crc32c_crate() {
        arbtest::arbtest(|u| {
            let bytes = u.bytes(u.len())?;
            assert_eq!(portable(bytes), crc32c::crc32c(bytes));
            assert_eq!(compact(bytes), portable(bytes));
            Ok(())
        });
    }

    #[test]
    fn zero_padded_checksum_matches_full_checksum() {
        arbtest::arbtest(|u| {
            let mut bytes = u.bytes(u.len().min(600))?.to_vec();
            let zeros = u.len() % 5000;
            bytes.resize(bytes.len() + zeros, 0);
            let expected = portable(&bytes);
            for zeros in [
                Zeros::NONE,
                Zeros::NONE.and(zeros),
                Zeros::NONE.and(zeros / 2).and(zeros / 3),
            ] {
                assert_eq!(padded(&bytes, zeros, portable), Some(expected));
            }
            let all = Zeros::NONE.and(bytes.len());
            let zero = bytes.iter().all(|&byte| byte == 0);
            assert_eq!(padded(&bytes, all, portable), zero.then_some(expected));
            assert_eq!(padded(&bytes, all.and(1), portable), None);
            Ok(())
        });
    }
}
