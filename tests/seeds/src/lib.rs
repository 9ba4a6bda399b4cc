//! The two environment variables that control the seeded searches in the tests.
//!
//! - `OSTRAKON_SEED` selects one seed (`7`), a range (`1000..9000`), or one of the simulator's power cuts
//!   (`3.17t`).
//! - `OSTRAKON_SCALE` multiplies each search's default size (`0.25`, `100`). `all` makes a search exhaustive
//!   if it can be, and leaves the others at their default size.
//!
//! A function panics if a variable that it reads has an invalid value.

use std::ops::Range;

/// The variable that selects seeds.
pub const SEED_VARIABLE: &str = "OSTRAKON_SEED";
const SCALE_VARIABLE: &str = "OSTRAKON_SCALE";

/// A value of `OSTRAKON_SEED`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Selection {
    /// One seed.
    Seed(u64),
    /// A range of seeds, which is not empty.
    Range(Range<u64>),
    /// The name of a power cut. The simulator interprets the part after the seed.
    PowerCut(String),
}

impl Selection {
    /// Reads `OSTRAKON_SEED`. Returns `None` if it is not set.
    pub fn from_env() -> Option<Self> {
        let text = read(SEED_VARIABLE)?;
        let Some(selection) = Self::parse(&text) else {
            panic!(
                "{SEED_VARIABLE} is {text:?}, expected a number, a non-empty range such as 1000..9000, \
                 or a power cut such as 3.17t"
            );
        };
        Some(selection)
    }

    fn parse(text: &str) -> Option<Self> {
        if let Some((first, end)) = text.split_once("..") {
            let range = first.parse().ok()?..end.parse().ok()?;
            return (!range.is_empty()).then_some(Self::Range(range));
        }
        if let Some((seed, _)) = text.split_once('.') {
            seed.parse::<u64>().ok()?;
            return Some(Self::PowerCut(text.to_owned()));
        }
        text.parse().ok().map(Self::Seed)
    }

    /// The selected seeds. Panics for a power cut.
    pub fn seeds(self) -> Range<u64> {
        match self {
            Self::Seed(seed) => match seed.checked_add(1) {
                Some(end) => seed..end,
                None => panic!("{SEED_VARIABLE} is {seed}, expected a smaller number"),
            },
            Self::Range(range) => range,
            Self::PowerCut(name) => panic!(
                "{SEED_VARIABLE} is {name:?}, expected a number or a range: only the simulator's scenarios \
                 replay power cuts"
            ),
        }
    }
}

/// A value of `OSTRAKON_SCALE`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Scale {
    /// A positive factor on each default size.
    Factor(f64),
    /// Every case, in the searches that can be exhaustive.
    All,
}

impl Scale {
    /// Reads `OSTRAKON_SCALE`. The default is a factor of 1.
    pub fn from_env() -> Self {
        match read(SCALE_VARIABLE).as_deref() {
            None => Self::Factor(1.0),
            Some("all") => Self::All,
            Some(text) => match text.parse::<f64>() {
                Ok(factor) if factor.is_finite() && factor > 0.0 => Self::Factor(factor),
                _ => panic!(
                    "{SCALE_VARIABLE} is {text:?}, expected a positive factor such as 0.25 or 100, or \"all\""
                ),
            },
        }
    }

    /// The size of a search that cannot be exhaustive, rounded and at least 1.
    pub fn size(self, default: u64) -> u64 {
        match self {
            Self::Factor(factor) => ((default as f64 * factor).round() as u64).max(1),
            Self::All => default,
        }
    }

    /// The distance between the sampled cases of a search that can be exhaustive, rounded and at least 1.
    pub fn stride(self, default: usize) -> usize {
        match self {
            Self::Factor(factor) => ((default as f64 / factor).round() as usize).max(1),
            Self::All => 1,
        }
    }
}

/// The seeds that a search runs: the selected ones, or else `default` with its length scaled.
pub fn seeds(default: Range<u64>) -> Range<u64> {
    let count = Scale::from_env().size(default.end - default.start);
    match Selection::from_env() {
        Some(selection) => selection.seeds(),
        None => default.start..default.start.saturating_add(count),
    }
}

/// Whether [`seeds`] includes all default seeds. Only then may a test assert that enough has happened.
pub fn covers(default: Range<u64>) -> bool {
    let seeds = seeds(default.clone());
    seeds.start <= default.start && default.end <= seeds.end
}

fn read(variable: &str) -> Option<String> {
    std::env::var_os(variable).map(|value| value.to_string_lossy().into_owned())
}
