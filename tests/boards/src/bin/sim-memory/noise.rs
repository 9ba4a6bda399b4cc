//! Random errors on the wires.

/// The default is a clean bus.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Noise {
    /// Transfers that report an error. Such a write stores any number of its bytes.
    pub(crate) failure_percent: u8,
    /// Flipped bits per million, of those that a board receives.
    pub(crate) read_error_ppm: u32,
    /// The same for all that the chip receives: opcodes, addresses, data and acknowledgements.
    pub(crate) write_error_ppm: u32,
}

impl Noise {
    pub(crate) fn draw(random: &mut fastrand::Rng) -> Self {
        Self {
            failure_percent: [0, 0, 3, 10][random.usize(..4)],
            read_error_ppm: [0, 10, 30, 100][random.usize(..4)],
            write_error_ppm: [0, 0, 10, 100][random.usize(..4)],
        }
    }

    fn ppm_max(&self) -> u32 {
        self.read_error_ppm.max(self.write_error_ppm)
    }

    /// Draws how many bytes pass before the next one for which to call `flip`.
    pub(crate) fn clean_bytes(&self, random: &mut fastrand::Rng) -> usize {
        if self.ppm_max() == 0 {
            return usize::MAX;
        }
        (-(1.0 - random.f64()).ln() * 1e6 / f64::from(16 * self.ppm_max())) as usize
    }

    /// Draws which of 16 bits flips, if any. The board sends those in `own`.
    pub(crate) fn flip(&self, random: &mut fastrand::Rng, own: u16) -> u16 {
        let bit = 1 << random.u8(..16);
        let ppm = if own & bit == 0 {
            self.read_error_ppm
        } else {
            self.write_error_ppm
        };
        if random.u32(..self.ppm_max()) < ppm {
            bit
        } else {
            0
        }
    }
}
