//! Individual gateway calls: responses, limits and errors.

mod admission;
mod budgets;
mod client;
mod compaction;
mod connections;
mod corruption;
mod gateway;
mod grpc;
mod import;
mod json;
mod lifecycle;
mod limits;
mod locks;
mod members;
mod metrics;
mod options;
mod reads;
mod revocation;
mod store_limits;
mod streams;
mod tls;
mod users;
mod watches;
