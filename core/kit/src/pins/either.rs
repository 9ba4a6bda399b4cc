//! Gives two pins one type, for HALs in which each pin has its own.

use embedded_hal::digital::{Error, ErrorKind, ErrorType, InputPin, OutputPin};

/// A pin of one of two types. [`Lines::mixed`](super::Lines::mixed) and
/// [`Arbiter::with_mixed_buffer`](super::Arbiter::with_mixed_buffer) create it.
#[non_exhaustive]
pub enum EitherPin<A, B> {
    /// A pin of the first type.
    First(A),
    /// A pin of the second type.
    Second(B),
}

macro_rules! forward {
    ($method:ident -> $output:ty) => {
        fn $method(&mut self) -> Result<$output, ErrorKind> {
            match self {
                Self::First(pin) => pin.$method().map_err(|error| error.kind()),
                Self::Second(pin) => pin.$method().map_err(|error| error.kind()),
            }
        }
    };
}

impl<A, B> ErrorType for EitherPin<A, B> {
    type Error = ErrorKind;
}

impl<A: OutputPin, B: OutputPin> OutputPin for EitherPin<A, B> {
    forward!(set_low -> ());
    forward!(set_high -> ());
}

impl<A: InputPin, B: InputPin> InputPin for EitherPin<A, B> {
    forward!(is_high -> bool);
    forward!(is_low -> bool);
}
