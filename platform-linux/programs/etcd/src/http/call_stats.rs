//! Per-RPC counts, status codes and latencies. `call.rs` records them, and `metrics.rs` exports them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use tonic::Code;

use super::Server;
use super::routes::{ROUTES, Route};
use crate::error::Error;
use crate::meters::{Histogram, Traffic};

pub(super) struct CallStats {
    /// By gRPC path.
    calls: Mutex<BTreeMap<&'static str, RouteStats>>,
    pub(super) traffic: Arc<Traffic>,
}

#[derive(Default)]
pub(super) struct RouteStats {
    pub(super) started: u64,
    /// Finished calls, by gRPC status code.
    pub(super) ended: BTreeMap<i32, u64>,
    pub(super) times: Option<Histogram>,
}

impl Default for CallStats {
    /// Starts every route's series at 0, so that Prometheus sees its first increase.
    fn default() -> Self {
        let unused = || RouteStats {
            ended: [(Code::Ok.into(), 0)].into(),
            ..RouteStats::default()
        };
        Self {
            calls: Mutex::new(ROUTES.iter().map(|route| (route.grpc, unused())).collect()),
            traffic: Arc::default(),
        }
    }
}

impl CallStats {
    pub(super) fn calls(&self) -> MutexGuard<'_, BTreeMap<&'static str, RouteStats>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records one call on drop. If `end` was not called, it counts as cancelled.
pub(super) struct CallRecorder {
    server: Arc<Server>,
    route: &'static Route,
    began: Instant,
    code: OnceLock<Code>,
}

impl CallRecorder {
    pub(super) fn begin(server: Arc<Server>, route: &'static Route) -> Self {
        server.call_stats.calls().entry(route.grpc).or_default().started += 1;
        Self {
            server,
            route,
            began: Instant::now(),
            code: OnceLock::new(),
        }
    }

    pub(super) fn traffic(&self) -> &Arc<Traffic> {
        &self.server.call_stats.traffic
    }

    pub(super) fn end(&self, error: Option<&Error>) {
        self.code
            .get_or_init(|| error.map_or(Code::Ok, |error| error.status().code()));
    }
}

impl Drop for CallRecorder {
    fn drop(&mut self) {
        let mut all = self.server.call_stats.calls();
        let calls = all.entry(self.route.grpc).or_default();
        *calls
            .ended
            .entry(self.code.take().unwrap_or(Code::Cancelled).into())
            .or_default() += 1;
        if self.route.has_latency_metric() {
            calls.times.get_or_insert_default().observe(self.began.elapsed());
        }
    }
}
