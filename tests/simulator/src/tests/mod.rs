//! Tests of the simulator itself. For each check there is a world with a violation. The disk must
//! have exactly the faults of the fault model.

mod checks;
mod disk;
mod progress;
mod stub;
mod votes;
