//! Keeps web pages from using the API through a browser, which may run as an admitted user. A page may send a
//! POST anywhere, but it carries an `Origin`, also if its name resolves to loopback (DNS rebinding).

use hyper::header::{self, HeaderValue};
use hyper::http::uri::Authority;
use ostrakon_linux_shim::untrusted::printable;

use super::body::{Request, Response};
use crate::api::Caller;
use crate::api::admission::log_refusal;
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

/// Precedes every call.
pub(super) fn refuse_web_page(request: &Request, caller: &Caller) -> Result<()> {
    let Some(origin) = request.headers().get(header::ORIGIN) else {
        return Ok(());
    };
    if allowed_origin(request, &caller.gateway.settings.cors).is_some() {
        return Ok(());
    }

    let quoted = printable(&origin.as_bytes()[..origin.len().min(QUOTED_BYTES_MAX)]);
    let why = format!("comes from a web page of the origin \"{quoted}\". Allow it with --cors");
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
