//! Tests of the store, on the simulator in this package's library.
//!
//! - `oracle`: a plain map that every response is compared with.
//! - `random`: random requests under random faults. `plan` draws them, and `filler` fills the store first.
//! - `disk_fault_runs`: random disk faults. An acknowledged write survives, or its loss is reported.
//! - `differential`: the same random operations on the store and on redb.
//! - The other modules: single properties.

mod bad_reads;
mod bypass;
mod calls;
mod capacity;
mod corruption;
mod differential;
mod disk_fault_runs;
mod disk_faults;
mod filler;
mod forgeries;
mod growth;
mod history;
mod image;
mod imports;
mod leases;
mod lists_and_waiters;
mod load;
mod log_copies;
mod long_keys;
mod old_reads;
mod oracle;
mod overfull;
mod plan;
mod private;
mod quota;
mod random;
mod read_ahead;
mod repair;
mod reset;
mod scenarios;
mod scrub;
mod seats;
mod sessions;
mod small_cache;
mod watches;
