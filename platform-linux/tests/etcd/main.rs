//! The etcd front, with real processes.
