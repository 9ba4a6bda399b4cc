//! Service placement and host health. The election decides who *may* run a service, and placement influences
//! who *should*. Each host reports to the leader, which publishes the state of all of them.
//!
//! Only a leader with a service of your own needs anything here: it wraps a [`Board`].

pub use ostrakon_placement::Board;
