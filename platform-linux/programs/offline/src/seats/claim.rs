//! Decides who gets a free seat, the right to lead a volume without fencing. At most one claimant wins.
//!
//! This is a splitter (Lamport, *A fast mutual exclusion algorithm*, 1987) on two disk blocks. A process
//! writes a random *name*, loses if the *door* is closed, closes it, and wins if its name is still there.
//! It needs no clock and no list of hosts, but works only once.

/// The next disk access of a claim, or its result.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Claim {
    WriteName,
    ReadDoor,
    CloseDoor,
    ReadName,
    Won,
    Lost,
}

/// The two blocks of a claim.
pub(super) trait Blocks {
    type Error;

    fn write_name(&mut self) -> Result<(), Self::Error>;
    fn has_own_name(&mut self) -> Result<bool, Self::Error>;
    fn close_door(&mut self) -> Result<(), Self::Error>;
    fn is_door_open(&mut self) -> Result<bool, Self::Error>;
}

impl Claim {
    /// Makes one access.
    fn step<B: Blocks>(self, blocks: &mut B) -> Result<Self, B::Error> {
        Ok(match self {
            Self::WriteName => blocks.write_name().map(|()| Self::ReadDoor)?,
            Self::ReadDoor => {
                if blocks.is_door_open()? {
                    Self::CloseDoor
                } else {
                    Self::Lost
                }
            }
            Self::CloseDoor => blocks.close_door().map(|()| Self::ReadName)?,
            Self::ReadName => {
                if blocks.has_own_name()? {
                    Self::Won
                } else {
                    Self::Lost
                }
            }
            Self::Won | Self::Lost => self,
        })
    }

    /// Returns whether this process has won.
    pub(super) fn run<B: Blocks>(blocks: &mut B) -> Result<bool, B::Error> {
        let mut claim = Self::WriteName;
        while !matches!(claim, Self::Won | Self::Lost) {
            claim = claim.step(blocks)?;
        }
        Ok(claim == Self::Won)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::convert::Infallible;

    use super::*;

    #[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
    struct Device {
        name: Option<usize>,
        is_closed: bool,
    }

    struct Access<'a>(&'a mut Device, usize);

    impl Blocks for Access<'_> {
        type Error = Infallible;

        fn write_name(&mut self) -> Result<(), Infallible> {
            self.0.name = Some(self.1);
            Ok(())
        }
        fn has_own_name(&mut self) -> Result<bool, Infallible> {
            Ok(self.0.name == Some(self.1))
        }
        fn close_door(&mut self) -> Result<(), Infallible> {
            self.0.is_closed = true;
            Ok(())
        }
        fn is_door_open(&mut self) -> Result<bool, Infallible> {
            Ok(!self.0.is_closed)
        }
    }

    /// The most winners in any order of the steps of four processes. A late write is a late step.
    fn most_winners(skipped: Option<(Claim, Claim)>) -> usize {
        let mut seen = HashSet::new();
        let mut open = vec![(Device::default(), [Claim::WriteName; 4])];
        while let Some(state) = open.pop() {
            if !seen.insert(state) {
                continue;
            }
            for process in 0..4 {
                let (mut device, mut claims) = state;
                claims[process] = match skipped {
                    Some((step, next)) if step == claims[process] => next,
                    _ => claims[process].step(&mut Access(&mut device, process)).unwrap(),
                };
                open.push((device, claims));
            }
        }
        let winners = |claims: &[Claim]| claims.iter().filter(|&&claim| claim == Claim::Won).count();
        seen.iter().map(|(_, claims)| winners(claims)).max().unwrap()
    }

    #[test]
    fn seat_claim_has_at_most_one_winner_unless_a_protocol_step_is_skipped() {
        assert_eq!(Claim::run(&mut Access(&mut Device::default(), 0)), Ok(true));
        assert_eq!(most_winners(None), 1);
        for skipped in [
            (Claim::ReadDoor, Claim::CloseDoor),
            (Claim::CloseDoor, Claim::ReadName),
            (Claim::ReadName, Claim::Won),
        ] {
            assert!(most_winners(Some(skipped)) > 1, "{skipped:?}");
        }
    }
}
