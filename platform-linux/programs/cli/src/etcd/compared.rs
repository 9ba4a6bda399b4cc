//! The gateway settings that should agree on all hosts, because a client would notice the difference
//! after a failover.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ostrakon_placement::roster;

use super::gateway::Settings;

fn compared(settings: &Settings) -> roster::Settings {
    let text = |time: Duration| -> String { humantime::format_duration(time).to_string() };
    [
        ("no-leader-timeout", text(settings.no_leader_timeout)),
        (
            "watch-progress-notify-interval",
            text(settings.watch_progress_notify_interval),
        ),
        ("auth-token-ttl", settings.auth_token_ttl.to_string()),
        (
            "auto-compaction-retention",
            settings
                .retention()
                .map_or_else(|| "0".to_owned(), |kept| kept.to_string()),
        ),
        ("max-txn-ops", settings.max_txn_ops.to_string()),
        ("max-request-bytes", settings.max_request_bytes.to_string()),
        (
            "max-concurrent-streams",
            settings.max_concurrent_streams.unwrap_or(0).to_string(),
        ),
        ("enable-grpc-gateway", settings.enable_grpc_gateway.to_string()),
        (
            "client-tls",
            settings
                .listen_client_urls
                .iter()
                .any(|url| url.scheme.has_tls())
                .to_string(),
        ),
        ("client-cert-auth", settings.has_certificate_users().to_string()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .into()
}

/// Leaves out the defaults, to keep the voter's report short.
pub(super) fn changed_settings(settings: &Settings) -> roster::Settings {
    let mut changed = compared(settings);
    if let Ok(defaults) = super::parse(&["DEVICE".into()], &[]).map(|args| compared(&args.settings)) {
        changed.retain(|key, value| defaults.get(key) != Some(value));
    }
    changed
}

/// The first client address for other machines that needs no DNS. `own` replaces a wildcard.
pub(super) fn client_addr(settings: &Settings, own: IpAddr) -> Option<SocketAddr> {
    let mut addr = (settings.advertise_client_urls.iter())
        .chain(&settings.listen_client_urls)
        .filter(|url| !url.is_local() && url.port != 0)
        .find_map(|url| url.addr())?;
    if addr.ip().is_unspecified() {
        addr.set_ip(own);
    }
    Some(addr)
}
