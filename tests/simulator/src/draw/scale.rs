//! Converts times to positions. Dense events are drawn further apart, and long spans without events
//! are squeezed.

use crate::clock::Time;

/// Smallest and largest distance in pixels between two events at different times. The smallest one
/// is approximate.
const STEP_MIN: f64 = 1.2;
const STEP_MAX: f64 = 60.0;

/// The positions of all moments.
#[derive(Clone, Debug)]
pub(super) struct Scale {
    /// Moments with events, and their positions, both ascending.
    points: Vec<(Time, f64)>,
}

/// A span that was squeezed: its position, and its real length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Squeezed {
    pub(super) x: f64,
    pub(super) span: Time,
}

impl Scale {
    /// A scale that places these moments between `left` and `right`.
    pub(super) fn new(mut moments: Vec<Time>, left: f64, right: f64) -> Self {
        moments.push(0);
        moments.sort_unstable();
        moments.dedup();
        // The width of a span grows with the square root of its length. Then everything is
        // stretched to fit.
        let worth = |span: Time| ((span as f64 / 1_000.0).sqrt() * 2.0).clamp(STEP_MIN, STEP_MAX);
        let mut at = 0.0;
        let mut points = vec![(moments[0], 0.0)];
        for pair in moments.windows(2) {
            at += worth(pair[1] - pair[0]);
            points.push((pair[1], at));
        }
        let stretch = if at > 0.0 { (right - left) / at } else { 1.0 };
        for (_, x) in &mut points {
            *x = left + *x * stretch;
        }
        Self { points }
    }

    /// The position of this moment.
    pub(super) fn x(&self, time: Time) -> f64 {
        let after = self.points.partition_point(|&(at, _)| at < time);
        let (Some(&(to, x_to)), before) = (self.points.get(after), after.checked_sub(1)) else {
            return self.points.last().map_or(0.0, |&(_, x)| x);
        };
        let Some(&(from, x_from)) = before.map(|before| &self.points[before]) else {
            return x_to;
        };
        x_from + (x_to - x_from) * (time - from) as f64 / (to - from).max(1) as f64
    }

    /// Times for the axis, at least this many pixels apart.
    pub(super) fn ticks(&self, apart: f64) -> Vec<(Time, f64)> {
        let mut ticks: Vec<(Time, f64)> = Vec::new();
        for &(time, x) in &self.points {
            if ticks.last().is_none_or(|&(_, last)| x - last >= apart) {
                ticks.push((time, x));
            }
        }
        ticks
    }

    /// Spans that are drawn much shorter than they were.
    pub(super) fn squeezed(&self) -> Vec<Squeezed> {
        let long = |pair: &&[(Time, f64)]| pair[1].0 - pair[0].0 >= 3_000_000;
        let pairs = self.points.windows(2).filter(long);
        pairs
            .map(|pair| Squeezed {
                x: f64::midpoint(pair[0].1, pair[1].1),
                span: pair[1].0 - pair[0].0,
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_scale_is_monotonic_and_fits_width() {
        let moments = vec![0, 10, 20, 5_000_000, 90_000_000];
        let scale = Scale::new(moments.clone(), 100.0, 500.0);
        let places: Vec<f64> = moments.iter().map(|&time| scale.x(time)).collect();
        assert!(
            places.is_sorted() && places[0] >= 100.0 && places[4] <= 500.01,
            "{places:?}"
        );
        assert!(scale.x(2_000_000) > places[2] && scale.x(2_000_000) < places[3]);
        assert_eq!(scale.squeezed().len(), 2);
    }
}
