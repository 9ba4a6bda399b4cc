//! A client of the JSON gateway, over one connection of HTTP/2.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::gateway::TEST_TIMEOUT;

pub(crate) fn encoded(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// etcd's JSON encodes 64-bit numbers as strings, and omits zeros.
pub(crate) fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

#[derive(Clone)]
pub(crate) struct Client {
    calls: SendRequest<Full<Bytes>>,
    token: Option<String>,
}

/// The responses of a stream. The gateway is held up while they are not read.
pub(crate) struct Lines(Incoming, Vec<u8>);

impl Client {
    pub(crate) async fn connect(addr: &str) -> Self {
        Self::over(TcpStream::connect(addr).await.unwrap()).await
    }

    pub(crate) async fn over(socket: TcpStream) -> Self {
        socket.set_nodelay(true).unwrap();
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .initial_stream_window_size(1 << 16)
            .initial_connection_window_size(1 << 30);
        let (calls, connection) = builder.handshake(TokioIo::new(socket)).await.unwrap();
        tokio::spawn(connection);
        Self { calls, token: None }
    }

    /// The same connection, with the token of another client.
    pub(crate) fn with_token_of(&self, other: &Self) -> Self {
        Self {
            token: other.token.clone(),
            ..self.clone()
        }
    }

    pub(crate) async fn log_in(&self, name: &str, password: &str) -> Self {
        let response = self
            .call("auth/authenticate", json!({ "name": name, "password": password }))
            .await;
        Self {
            token: response["token"].as_str().map(str::to_owned),
            ..self.clone()
        }
    }

    pub(crate) async fn send(
        &self,
        request: hyper::http::request::Builder,
        body: impl Into<Bytes>,
    ) -> Response<Incoming> {
        let request = self
            .token
            .iter()
            .fold(request, |request, token| request.header("authorization", token));
        let sent = self
            .calls
            .clone()
            .send_request(request.body(Full::new(body.into())).unwrap());
        timeout(TEST_TIMEOUT, sent)
            .await
            .expect("the gateway responds")
            .unwrap()
    }

    pub(crate) async fn post(&self, path: &str, body: impl ToString) -> Response<Incoming> {
        self.send(
            Request::post(format!("http://gateway/v3/{path}")),
            body.to_string(),
        )
        .await
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, String) {
        text(
            self.send(Request::get(format!("http://gateway/{path}")), "")
                .await,
        )
        .await
    }

    pub(crate) async fn try_call(&self, path: &str, body: impl ToString) -> (u16, Value) {
        let (status, text) = text(self.post(path, body).await).await;
        (
            status,
            serde_json::from_str(&text).unwrap_or_else(|_| panic!("{path}: {text}")),
        )
    }

    pub(crate) async fn call(&self, path: &str, body: Value) -> Value {
        let (status, response) = self.try_call(path, body).await;
        assert_eq!(status, 200, "{path}: {response}");
        response
    }

    /// Returns the new revision.
    pub(crate) async fn put(&self, key: &str, value: impl AsRef<[u8]>) -> i64 {
        let response = self
            .call("kv/put", json!({ "key": encoded(key), "value": encoded(value) }))
            .await;
        number(&response["header"]["revision"])
    }

    /// The key with its fields, or null.
    pub(crate) async fn read(&self, key: &str) -> Value {
        self.call("kv/range", json!({ "key": encoded(key) })).await["kvs"][0].clone()
    }

    pub(crate) async fn grant(&self, id: i64) {
        self.call("lease/grant", json!({ "ID": id, "TTL": 600 })).await;
    }

    pub(crate) async fn stream(&self, path: &str, body: impl ToString) -> Lines {
        let response = self.post(path, body).await;
        assert_eq!(response.status(), 200, "{path}");
        Lines(response.into_body(), Vec::new())
    }

    pub(crate) async fn watch(&self, create: Value) -> Lines {
        let mut lines = self.stream("watch", json!({ "create_request": create })).await;
        assert_eq!(lines.next().await["result"]["created"], true);
        lines
    }

    pub(crate) async fn metric(&self, name: &str) -> u64 {
        let (_, text) = self.get("metrics").await;
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("{name}: {text}")).parse().unwrap()
    }

    pub(crate) async fn wait_for_metric(&self, name: &str, holds: impl Fn(u64) -> bool) {
        let looks = async {
            while !holds(self.metric(name).await) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TEST_TIMEOUT, looks).await.expect(name);
    }
}

pub(crate) async fn text(response: Response<Incoming>) -> (u16, String) {
    let status = response.status().as_u16();
    (
        status,
        String::from_utf8(response.collect().await.unwrap().to_bytes().into()).unwrap(),
    )
}

impl Lines {
    pub(crate) async fn next(&mut self) -> Value {
        let mut searched = 0;
        loop {
            if let Some(length) = self.1[searched..].iter().position(|&byte| byte == b'\n') {
                let rest = self.1.split_off(searched + length + 1);
                return serde_json::from_slice(&std::mem::replace(&mut self.1, rest)).unwrap();
            }
            searched = self.1.len();
            let frame = timeout(TEST_TIMEOUT, self.0.frame())
                .await
                .expect("a line comes")
                .expect("the stream stays open");
            self.1.extend_from_slice(frame.unwrap().data_ref().unwrap());
        }
    }
}
