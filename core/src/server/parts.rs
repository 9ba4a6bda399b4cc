//! The view of a started server on which its steps operate.

use super::Events;
use super::connections::slots::Conns;
use super::memory::{ClientSlot, ConnSlot};
use super::run::{Run, State};
use crate::platform::config::BaseConfig;
use crate::session::handshake::{Ciphers, Entropy};

/// Separate borrows of a started server's fields. `clients` holds the client slots, and `slots` the
/// connection slots.
///
/// It also erases the type of the memory, so that the steps are generic over the service alone.
pub(super) struct Parts<'a, S> {
    pub(super) config: &'a BaseConfig,
    pub(super) service: &'a mut S,
    pub(super) entropy: &'a mut Entropy,
    pub(super) state: State,
    pub(super) promises: bool,
    pub(super) ciphers: Ciphers,
    pub(super) conns: &'a mut Conns,
    pub(super) run: &'a mut Run,
    pub(super) clients: &'a mut [ClientSlot],
    pub(super) slots: &'a mut [ConnSlot],
    pub(super) events: &'a mut Events,
}
