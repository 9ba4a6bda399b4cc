//! The store and its clients, without an election: the test decides when a leader dies.
//!
//! - `device`: a disk that tears, loses, misdirects and delays writes, and fails reads.
//! - `world`: servers, clients and their streams.
//! - `machine`, `answers`: a server's memory, and the responses that a client has received.
//! - `oracle`: a plain map that every response is compared with.
//! - `random`: random requests under random faults. `plan` draws them, and `filler` fills the store first.
//! - `sick_runs`: random disk faults. An acknowledged write survives, or its loss is reported.
//! - `differential`: the same random operations on the store and on redb.
//! - The other modules: single properties.

mod answers;
mod bad_reads;
mod bypass;
mod calls;
mod damage;
mod device;
mod differential;
mod filler;
mod growth;
mod history;
mod holders;
mod image;
mod leases;
mod load;
mod log_copies;
mod long_keys;
mod machine;
mod old_reads;
mod oracle;
mod overfull;
mod patrol;
mod plan;
mod private;
mod quota;
mod random;
mod read_ahead;
mod repair;
mod reset;
mod room;
mod scenarios;
mod seats;
mod sessions;
mod sick;
mod sick_runs;
mod small_cache;
mod watches;
mod world;
