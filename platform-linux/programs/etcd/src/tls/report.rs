//! Reports which clients the gateway admits: to its voter, or to `ostrakon check`.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ostrakon_cli::front::{Certificates, Settings, report_line, warn};
use ostrakon_sys::problem::Problem;
use tokio::sync::watch;

use super::Acceptor;

const INSPECT_INTERVAL: Duration = Duration::from_secs(5);

/// Looks up the admitted users, loads the TLS files, and prints their [`Certificates`] as JSON.
pub(crate) fn examine(settings: &Settings) -> Result<(), String> {
    let acceptor = settings
        .local_uids()
        .map_err(Problem::from)
        .and_then(|_| Acceptor::new(settings));
    let found = acceptor.map(|acceptor| acceptor.map(|acceptor| acceptor.inspect()));
    writeln!(io::stdout(), "{}", serde_json::json!(found)).map_err(|error| error.to_string())
}

/// Logs each change, and sends it to the parent, whose socket is stdin. Never returns.
/// `refused_client` tells of a client that the gateway keeps refusing.
pub(crate) async fn keep_reporting(
    settings: &Settings,
    voter: Option<SocketAddr>,
    tls: Option<Arc<Acceptor>>,
    mut is_auth_off: watch::Receiver<bool>,
    refused_client: fn() -> Option<Problem>,
) {
    let mut found: Option<Certificates> = None;
    let mut sent = String::new();
    loop {
        if let Some(acceptor) = tls.clone()
            && let Ok(now) = tokio::task::spawn_blocking(move || acceptor.inspect()).await
            && found.as_ref() != Some(&now)
        {
            for text in [&now.fault, &now.risk, &now.warning].into_iter().flatten() {
                warn(text);
            }
            found = Some(now);
        }

        let is_off = *is_auth_off.borrow_and_update();
        let refused = if is_off { refused_client() } else { None };
        let line = report_line(settings, voter, found.as_ref(), is_off, refused);
        if line != sent && rustix::io::write(io::stdin(), line.as_bytes()) == Ok(line.len()) {
            sent = line;
        }

        let _ = tokio::time::timeout(INSPECT_INTERVAL, is_auth_off.changed()).await;
    }
}
