//! etcd's plain HTTP endpoints for load balancers and monitoring: `/version`, `/health`, `/readyz`,
//! `/livez` and `/metrics`.

use hyper::{StatusCode, Uri};
use serde_json::json;

use super::Server;
use super::body::{self, JSON, Response, TEXT};
use crate::api::maintenance::{self, StoreProblem};
use crate::api::{CLUSTER_VERSION, Caller, VERSION};
use crate::proto::AlarmType;

/// The name of an etcd health check, and the problems that fail it.
type Check = (&'static str, &'static [StoreProblem]);

const UNREADABLE: &[StoreProblem] = &[StoreProblem::NoLeader, StoreProblem::UnfinishedImport];

/// Liveness does not need a leader, because restarting the gateway would not bring one back.
const LIVE: &[Check] = &[("serializable_read", &[])];
const READY: &[Check] = &[
    ("data_corruption", &[StoreProblem::Alarm(AlarmType::Corrupt)]),
    ("serializable_read", UNREADABLE),
    ("linearizable_read", UNREADABLE),
];

/// `None` for any other path.
pub(super) async fn handle(server: &Server, caller: &Caller, uri: &Uri) -> Option<Response> {
    let query = Query(uri.query().unwrap_or_default());
    let mut parts = uri.path().split('/').skip(1);
    let first = parts.next()?;
    let second = parts.next();

    Some(match (first, second, parts.next()) {
        ("version", None, _) => {
            let versions = json!({ "etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION });
            body::full(StatusCode::OK, JSON, versions.to_string())
        }
        ("health", None, _) => health(caller, query).await,
        ("livez", only, None) => check(caller, LIVE, only, query).await?,
        ("readyz", only, None) => check(caller, READY, only, query).await?,
        ("metrics", None, _) => body::full(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            super::metrics::text(&server.call_stats, caller).await,
        ),
        _ => return None,
    })
}

#[derive(Clone, Copy)]
struct Query<'a>(&'a str);

impl Query<'_> {
    fn has(self, name: &str, value: Option<&str>) -> bool {
        let mut pairs = self
            .0
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.any(|pair| pair.0 == name && value.is_none_or(|value| value == pair.1))
    }
}

fn reason(problem: StoreProblem) -> String {
    match problem {
        StoreProblem::NoLeader => "RAFT NO LEADER".to_owned(),
        StoreProblem::UnfinishedImport => "UNFINISHED IMPORT".to_owned(),
        StoreProblem::Alarm(alarm) => format!("ALARM {}", AlarmType::NAMES[alarm as usize]),
    }
}

const fn status(is_healthy: bool) -> StatusCode {
    if is_healthy {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

async fn health(caller: &Caller, query: Query<'_>) -> Response {
    let is_local = query.has("serializable", Some("true"));
    let counts = |problem: &StoreProblem| match *problem {
        StoreProblem::NoLeader | StoreProblem::UnfinishedImport => !is_local,
        StoreProblem::Alarm(alarm) => !query.has("exclude", Some(AlarmType::NAMES[alarm as usize])),
    };
    let problem = if is_local && !caller.store().link.has_leader() {
        None
    } else {
        maintenance::store_problems(caller).await.into_iter().find(counts)
    };

    let object =
        json!({ "health": problem.is_none().to_string(), "reason": problem.map(reason).unwrap_or_default() });
    body::full(status(problem.is_none()), JSON, object.to_string())
}

async fn check(caller: &Caller, checks: &[Check], only: Option<&str>, query: Query<'_>) -> Option<Response> {
    let is_asked = |&&(name, _): &&Check| only.map_or(!query.has("exclude", Some(name)), |only| only == name);
    let checks: Vec<_> = checks.iter().filter(is_asked).collect();
    if only.is_some() && checks.is_empty() {
        return None;
    }

    let found = if checks.iter().any(|(_, fails_by)| !fails_by.is_empty()) {
        maintenance::store_problems(caller).await
    } else {
        Vec::new()
    };

    let failure = |&&(_, fails_by): &&Check| fails_by.iter().copied().find(|problem| found.contains(problem));
    let lines: String = checks
        .iter()
        .map(|check| match failure(check) {
            Some(problem) => format!("[-]{} failed: {}\n", check.0, reason(problem)),
            None => format!("[+]{} ok\n", check.0),
        })
        .collect();

    let is_healthy = checks.iter().all(|check| failure(check).is_none());
    let text = match (is_healthy, query.has("verbose", None)) {
        (true, true) => lines + "ok\n",
        (true, false) => "ok\n".to_owned(),
        (false, _) => lines,
    };
    Some(body::full(status(is_healthy), TEXT, text))
}
