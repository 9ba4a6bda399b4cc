//! Only the manifest matters. The demo builds the workspace without the etcd gateway, whose dependencies
//! enable further features in crates that core uses too. This package always enables them, so that the tests
//! reuse the demo's build of core. `cargo tree --edges features --invert CRATE` shows who enables a feature.
