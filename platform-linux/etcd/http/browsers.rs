//! Keeps web pages from using the API through a browser, which may run as an admitted user. A page may send a
//! POST anywhere, but it carries an `Origin`. A page whose name resolves to loopback (DNS rebinding) also
//! shows in `Host`.

use std::net::IpAddr;

use hyper::Version;
use hyper::header::{self, HeaderValue};
use hyper::http::uri::Authority;
use ostrakon_linux::cli::front::Settings;
use ostrakon_linux::untrusted::printable;

use super::body::{Request, Response};
use crate::api::admission::log_refusal;
use crate::api::{Caller, Origin};
use crate::error::{Error, Result};

/// A refusal quotes this much of a header.
const QUOTED_BYTES_MAX: usize = 256;

fn allows(list: &[String], name: &str) -> bool {
    list.iter()
        .map(|item| item.trim())
        .any(|item| item == "*" || item.eq_ignore_ascii_case(name))
}

/// Without its port. Empty if it is malformed.
fn host_name(header: &HeaderValue) -> String {
    let named = Authority::try_from(header.as_bytes());
    named.map_or_else(
        |_| String::new(),
        |named| named.host().trim_matches(['[', ']']).to_ascii_lowercase(),
    )
}

/// HTTP/2's `:authority` has been removed, so a request without `Host` fails a restrictive whitelist.
pub(super) fn has_allowed_host(request: &Request, hosts: &[String]) -> bool {
    if hosts.is_empty() {
        return true;
    }

    let host = request.headers().get(header::HOST).map(host_name);
    allows(hosts, &host.unwrap_or_default())
}

/// Whether no stranger's DNS server decides where this name leads.
fn is_own_host(host: &str, settings: &Settings) -> bool {
    let is_machine_name = || {
        let system = rustix::system::uname();
        system.nodename().to_bytes().eq_ignore_ascii_case(host.as_bytes())
    };
    host.parse::<IpAddr>().is_ok()
        || host.trim_end_matches('.').rsplit('.').next() == Some("localhost")
        || settings.advertise_client_urls.iter().any(|url| url.host == host)
        || allows(&settings.host_whitelist, host)
        || is_machine_name()
}

/// Precedes every call. Browsers speak HTTP/2 only with TLS, whose certificate defeats rebinding.
pub(super) fn refuse_web_page(request: &Request, caller: &Caller, has_tls: bool) -> Result<()> {
    let settings = &caller.gateway.settings;
    let quoted = |value: &HeaderValue| printable(&value.as_bytes()[..value.len().min(QUOTED_BYTES_MAX)]);
    let is_loopback = matches!(caller.origin, Origin::Tcp { reached, .. } if reached.is_loopback());

    let why = if let Some(origin) = request.headers().get(header::ORIGIN)
        && allowed_origin(request, &settings.cors).is_none()
    {
        format!(
            "comes from a web page of the origin \"{}\". Allow it with --cors",
            quoted(origin)
        )
    } else if request.version() < Version::HTTP_2
        && is_loopback
        && !has_tls
        && let Some(host) = request.headers().get(header::HOST)
        && !is_own_host(&host_name(host), settings)
    {
        format!(
            "names the foreign host \"{}\", as a web page would. Allow that name with --host-whitelist",
            quoted(host)
        )
    } else {
        return Ok(());
    };

    let refusal = Error::NotAdmitted(format!("the request from {} {why}", caller.origin).into());
    log_refusal(&refusal);
    Err(refusal)
}

pub(super) fn allowed_origin(request: &Request, origins: &[String]) -> Option<HeaderValue> {
    let origin = request.headers().get(header::ORIGIN)?;
    allows(origins, origin.to_str().ok()?).then(|| origin.clone())
}

pub(super) fn add_cors_headers(origin: HeaderValue, response: &mut Response) {
    response.headers_mut().extend([
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin),
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("POST, GET, OPTIONS"),
        ),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("accept, content-type, authorization"),
        ),
        (header::VARY, HeaderValue::from_static("origin")),
    ]);
}
