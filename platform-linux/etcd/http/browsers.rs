//! Restricts what web pages can do with the HTTP API: `--host-whitelist` guards against DNS rebinding,
//! and `--cors` allows cross-origin requests.

use hyper::header::{self, HeaderValue};
use hyper::http::uri::Authority;

use super::body::{Request, Response};

fn allows(list: &[String], name: &str) -> bool {
    list.iter()
        .map(|item| item.trim())
        .any(|item| item == "*" || item.eq_ignore_ascii_case(name))
}

/// HTTP/2's `:authority` has been removed, so a request without `Host` fails a restrictive whitelist.
pub(super) fn has_allowed_host(request: &Request, hosts: &[String]) -> bool {
    let named = request
        .headers()
        .get(header::HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = named
        .as_ref()
        .map_or("", |named| named.host().trim_matches(['[', ']']));
    hosts.is_empty() || allows(hosts, host)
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
