//! Clients that write throughout a scenario, and remember what was acknowledged.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ostrakon_harness::failure::{During, Result, ensure};
use serde_json::{Value, json};

use crate::lab::Node;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum Endpoint {
    /// A host's etcd gateway, through `guest_files/lab-gateway.socket`.
    Gateway(Node),
    /// `guest_files/app`, at the floating IP.
    App,
}

impl Endpoint {
    /// Returns the record that [`Self::read_all`] must contain from now on.
    fn write(self, number: u64) -> Result<String> {
        let Self::Gateway(host) = self else {
            let response = self.exchange(&format!("{number}\n"))?;
            ensure(response == format!("{number}\n"), || {
                "no acknowledgement".to_owned()
            })?;
            return Ok(number.to_string());
        };
        let key: Value = BASE64_STANDARD.encode(format!("{host}/{number}")).into();
        let response = self.call("put", &json!({"key": key, "value": key}))?;
        Ok(record(&key, &key, &response["header"]["revision"]))
    }

    pub(super) fn read_all(self) -> Result<BTreeSet<String>> {
        if let Self::App = self {
            return Ok(self.exchange("\n")?.lines().map(str::to_owned).collect());
        }
        let everything = BASE64_STANDARD.encode([0]);
        let response = self.call("range", &json!({"key": everything, "range_end": everything}))?;
        let pairs = response["kvs"].as_array().into_iter().flatten();
        Ok(pairs
            .map(|pair| record(&pair["key"], &pair["value"], &pair["mod_revision"]))
            .collect())
    }

    fn call(self, method: &str, body: &Value) -> Result<Value> {
        let body = body.to_string();
        // The host name is that of the gateway's listener, not that of the proxy.
        let response = self.exchange(&format!(
            "POST /v3/kv/{method} HTTP/1.0\r\nHost: 127.0.0.1:2379\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ))?;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        ensure(head.split(' ').nth(1) == Some("200"), || {
            format!("{method} failed: {response:?}")
        })?;
        serde_json::from_str(body).during(method)
    }

    fn exchange(self, request: &str) -> Result<String> {
        let addr: SocketAddr = match self {
            Self::Gateway(host) => (host.ip(), 12379).into(),
            Self::App => ([10, 0, 0, 100], 7000).into(),
        };
        let mut response = String::new();
        TcpStream::connect_timeout(&addr, REQUEST_TIMEOUT)
            .and_then(|mut stream| {
                stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
                stream.write_all(request.as_bytes())?;
                stream.read_to_string(&mut response)
            })
            .during(addr)?;
        Ok(response)
    }
}

fn record(key: &Value, value: &Value, revision: &Value) -> String {
    format!("{key} = {value} at revision {revision}")
}

pub(super) struct Acknowledged {
    pub(super) sent_at: Instant,
    pub(super) record: String,
}

/// A thread that writes to one endpoint, until this value is dropped.
pub(super) struct Writer {
    pub(super) endpoint: Endpoint,
    acknowledged: Vec<Acknowledged>,
    reports: Receiver<Acknowledged>,
    _running: Sender<()>,
}

impl Writer {
    pub(super) fn start(endpoint: Endpoint) -> Self {
        let (report, reports) = mpsc::channel();
        let (running, stopped) = mpsc::channel();
        std::thread::spawn(move || {
            let mut number = 0;
            while stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                number += 1;
                let sent_at = Instant::now();
                if let Ok(record) = endpoint.write(number) {
                    let _ = report.send(Acknowledged { sent_at, record });
                }
            }
        });
        Self {
            endpoint,
            acknowledged: Vec::new(),
            reports,
            _running: running,
        }
    }

    pub(super) fn acknowledged(&mut self) -> &[Acknowledged] {
        self.acknowledged.extend(self.reports.try_iter());
        &self.acknowledged
    }
}
