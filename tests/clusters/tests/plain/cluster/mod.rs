//! Tests with clusters of real processes on real image files. They check ostrakon's promises from
//! the outside.
//!
//! Times are printed. Their limits are generous, because other tests run on the same machine.

mod corruption;
mod events;
mod failover;
mod impostor_leader;
mod impostor_voters;
mod leaving;
mod port;
mod single_leader;
mod watch;
