//! Publishes a node's events: as text or JSON log lines, as Prometheus metrics, and to systemd.
//! The event loop passes each event to `Reporter`. File and log I/O happens on other threads, because a
//! leader that stalls is fenced.

mod describe;
mod log_file;
mod metrics;
mod names;
pub(crate) mod notify;
mod printer;
mod priority;
mod repeats;
mod reporter;
mod service_gauges;
mod voter_gauges;

pub(crate) use describe::Description;
pub use describe::Narrator;
pub use describe::ballot;
pub use describe::describe_boot_wait;
pub(crate) use metrics::Metrics;
pub(crate) use notify::Notify;
pub(crate) use printer::Printer;
pub(crate) use reporter::Reporter;
