//! Reports which clients the gateway admits: to its voter, or to `ostrakon check`.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ostrakon_linux::cli::front::{Certificates, Settings, report_line};
use ostrakon_linux::gateway_support::warn;

use super::Acceptor;

const INSPECT_INTERVAL: Duration = Duration::from_secs(5);

/// Loads the TLS files, and prints their [`Certificates`] as JSON.
pub(crate) fn examine(settings: &Settings) -> Result<(), String> {
    let found = Acceptor::new(settings)?.map(|acceptor| acceptor.inspect());
    writeln!(io::stdout(), "{}", serde_json::json!(found)).map_err(|error| error.to_string())
}

/// Logs each change, and sends it to the parent, whose socket is stdin. Never returns.
pub(crate) async fn keep_reporting(
    settings: &Settings,
    voter: Option<SocketAddr>,
    tls: Option<Arc<Acceptor>>,
) {
    let send = |found: Option<&Certificates>| -> bool {
        let line = report_line(settings, voter, found);
        rustix::io::write(io::stdin(), line.as_bytes()) == Ok(line.len())
    };
    let Some(tls) = tls else {
        send(None);
        return std::future::pending().await;
    };
    let mut sent: Option<Certificates> = None;
    loop {
        let acceptor = Arc::clone(&tls);
        if let Ok(found) = tokio::task::spawn_blocking(move || acceptor.inspect()).await
            && sent.as_ref() != Some(&found)
            && send(Some(&found))
        {
            for text in [&found.fault, &found.risk, &found.warning].into_iter().flatten() {
                warn(text);
            }
            sent = Some(found);
        }
        tokio::time::sleep(INSPECT_INTERVAL).await;
    }
}
