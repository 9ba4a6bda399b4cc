//! The order in which compared systems are measured.

/// Starts each round with the next system, so that a drift in the machine's speed affects all alike.
#[derive(Default)]
pub(crate) struct Rotation {
    rounds: usize,
}

impl Rotation {
    /// The indices of `count` systems, in the order of the next round.
    pub(crate) fn next_order(&mut self, count: usize) -> Vec<usize> {
        let first = self.rounds;
        self.rounds += 1;
        (first..first + count).map(|index| index % count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_system_takes_each_position_once() {
        let mut rotation = Rotation::default();
        let orders = [(); 3].map(|()| rotation.next_order(3));
        assert_eq!(orders, [[0, 1, 2], [1, 2, 0], [2, 0, 1]]);
    }
}
