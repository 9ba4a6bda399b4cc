//! One plain HTTP request.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::failure::{During, Failure, Result};

/// Sends a request such as `GET /health`. Returns the connection, on which the response arrives unchunked.
/// Each read waits for at most `limit`.
pub fn send(addr: SocketAddr, request: &str, body: &str, limit: Duration) -> Result<TcpStream> {
    let text = format!(
        "{request} HTTP/1.0\r\nHost: {addr}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let sent = TcpStream::connect_timeout(&addr, limit).and_then(|mut stream| {
        stream.set_read_timeout(Some(limit))?;
        stream.write_all(text.as_bytes())?;
        Ok(stream)
    });
    sent.during(format!("sending {request} to {addr}"))
}

/// The status and the body of the response to `GET path`.
pub fn get(addr: SocketAddr, path: &str, limit: Duration) -> Result<(u16, String)> {
    exchange(addr, "GET", path, "", limit)
}

/// The same for `POST path`.
pub fn post(addr: SocketAddr, path: &str, body: &str, limit: Duration) -> Result<(u16, String)> {
    exchange(addr, "POST", path, body, limit)
}

fn exchange(
    addr: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
    limit: Duration,
) -> Result<(u16, String)> {
    let mut response = String::new();
    send(addr, &format!("{method} {path}"), body, limit)?
        .read_to_string(&mut response)
        .during(format!("reading {path} from {addr}"))?;
    let parts = response.split_once("\r\n\r\n").and_then(|(head, body)| {
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some((status, body.to_owned()))
    });
    parts.ok_or_else(|| Failure::new(format!("expected HTTP from {addr}, found {response:?}")))
}
