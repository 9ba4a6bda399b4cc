//! The etcd side of `ostrakon kv import`. Reads the keys and leases of a running etcd or of a snapshot,
//! and writes them to stdout as `Copied` records for the parent process.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;
use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ostrakon_linux::cli::front::{Copied, Source, Url};
use ostrakon_linux::gateway_support::warn;
use ostrakon_linux::untrusted::printable;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::{Code, Status, Streaming};

use crate::http::{Transport, Undecoded};
use crate::proto::json::Message;
use crate::proto::{
    Empty, KeyValue, LeasesResponse, RangeRequest, RangeResponse, TimeToLiveRequest, TimeToLiveResponse,
    UsersResponse,
};
use crate::snapshot::{self, Loaded};
use crate::store::{NO_END, lease_id};
use crate::tls;
use crate::wire::Wire;

const CONNECT_TIME: Duration = Duration::from_secs(10);
const CALL_TIME: Duration = Duration::from_secs(30);

/// etcd counts all remaining keys for every page, so the page size doubles until it reaches `PAGE_BYTES`.
const FIRST_PAGE_KEYS: i64 = 64;
const PAGE_KEYS_MAX: i64 = 16_384;
const PAGE_BYTES: usize = 16 << 20;
const RESPONSE_BYTES_MAX: usize = 256 << 20;

struct Etcd {
    url: Url,
    calls: SendRequest<Full<Bytes>>,
}

pub(crate) async fn run(source: &Source, url: &Url) -> Result<(), String> {
    let connected = tokio::time::timeout(CONNECT_TIME, Etcd::connect(source, url)).await;
    let mut etcd = connected.map_err(|_| format!("{url} did not respond within {CONNECT_TIME:?}"))??;
    let mut out = output().map_err(|error| error.to_string())?;
    let mut print = |record: Copied<'_>| {
        record
            .write(&mut out)
            .map_err(|error| Status::aborted(error.to_string()))
    };
    let copied = async {
        let revision = etcd.keys(&mut print).await?;
        let newest = etcd.leases(&mut print).await?;
        etcd.warn_of_users().await;
        print(Copied::End { revision, newest })
    };
    copied.await.map_err(|status| {
        format!(
            "cannot read {url}: {}{}",
            printable(status.message()),
            remedy(&status, source)
        )
    })?;
    out.flush().map_err(|error| error.to_string())
}

/// Reads the snapshot on standard input.
pub(crate) fn load(checks_hash: bool) -> io::Result<()> {
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    let mut out = output()?;
    let revision = snapshot::load(input.into(), checks_hash, |loaded| match loaded {
        Loaded::Key(kv) => record_of_key(&kv).write(&mut out),
        Loaded::Lease { id, seconds } => record_of_lease(id, seconds)
            .map_err(|status| io::Error::other(status.message()))?
            .write(&mut out),
        Loaded::Users(users) => Copied::Users {
            directory: &users.directory,
            is_enforced: users.is_enforced,
        }
        .write(&mut out),
    })?;
    let newest = revision;
    Copied::End { revision, newest }.write(&mut out)?;
    out.flush()
}

/// Standard output, without its line buffering.
fn output() -> io::Result<BufWriter<File>> {
    let pipe: File = io::stdout().as_fd().try_clone_to_owned()?.into();
    Ok(BufWriter::with_capacity(Copied::BUFFER_BYTES, pipe))
}

fn record_of_key(kv: &KeyValue) -> Copied<'_> {
    Copied::Key {
        key: &kv.key,
        value: &kv.value,
        created: kv.create_revision as u64,
        lease: store_lease_id(kv.lease),
    }
}

fn record_of_lease(id: i64, seconds: i64) -> Result<Copied<'static>, Status> {
    if id == 0 {
        return Err(Status::invalid_argument("found a lease without an id"));
    }
    Ok(Copied::Lease {
        id: store_lease_id(id),
        time_ms: (seconds.max(1) as u64).saturating_mul(1000),
    })
}

fn remedy(status: &Status, source: &Source) -> &'static str {
    match status.code() {
        Code::OutOfRange => ". A client has compacted etcd during the copy: stop its clients, and copy again",
        _ if status.message().contains("user name") || status.code() == Code::PermissionDenied => {
            ". Use a client certificate with CN=root, or run `etcdctl auth disable`"
        }
        Code::Aborted if source.cacert.is_none() => ". Is this the client port of etcd? Does it need https?",
        Code::Aborted if source.cert.is_none() => ". Does this etcd need --cert and --key?",
        _ => "",
    }
}

fn transport_error(error: &(dyn std::error::Error + 'static)) -> Status {
    Status::aborted(tls::explain(
        std::iter::successors(Some(error), |error| error.source())
            .last()
            .unwrap_or(error),
    ))
}

/// Maps an etcd lease id to the store. An unrepresentable id is replaced by a positive one with the same
/// low bits, because rejecting it could make an etcd's only backup unusable.
fn store_lease_id(id: i64) -> u64 {
    const NEW_IDS: u64 = 1 << 61;
    static WARNING: Once = Once::new();
    let renamed = |_| {
        WARNING.call_once(|| {
            warn(format_args!(
                "lease id {id} is outside the store's range. Such leases get new ids, so their clients \
                 cannot renew them, and they expire after their TTL"
            ));
        });
        NEW_IDS | (id as u64 % NEW_IDS)
    };
    lease_id::chosen(id).map_or_else(renamed, |id| id.0)
}

impl Etcd {
    async fn connect(source: &Source, url: &Url) -> Result<Self, String> {
        let failed = |error: &(dyn std::error::Error + 'static)| {
            format!("cannot connect to {url}: {}", tls::explain(error))
        };
        let tls = tls::connector(source)?;
        let socket = TcpStream::connect((url.host.as_str(), url.port))
            .await
            .map_err(|error| failed(&error))?;
        socket.set_nodelay(true).map_err(|error| failed(&error))?;
        let stream: Box<dyn Transport> = match tls {
            None => Box::new(socket),
            Some(tls) => {
                let name = ServerName::try_from(url.host.clone()).map_err(|error| failed(&error))?;
                Box::new(tls.connect(name, socket).await.map_err(|error| failed(&error))?)
            }
        };
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (calls, connection) = handshake.map_err(|error| failed(&error))?;
        tokio::spawn(connection);
        Ok(Self {
            url: url.clone(),
            calls,
        })
    }

    async fn call<R: Message>(&mut self, method: &str, request: &impl Message) -> Result<R, Status> {
        let request = hyper::Request::post(format!("{}/etcdserverpb.{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::from(Wire::Grpc.encode(request).to_vec()))
            .map_err(|error| transport_error(&error))?;
        let answered = async {
            let response = self
                .calls
                .send_request(request)
                .await
                .map_err(|error| transport_error(&error))?;
            if let Some(status) = Status::from_header_map(response.headers()) {
                return Err(status);
            }
            let code = response.status();
            let mut messages = Streaming::new_response(
                Undecoded,
                response.into_body(),
                code,
                None,
                Some(RESPONSE_BYTES_MAX),
            );
            let bytes = messages
                .message()
                .await?
                .ok_or_else(|| Status::aborted("empty response"))?;
            R::decode(bytes).map_err(|error| transport_error(&error))
        };
        let late = |_| Status::deadline_exceeded(format!("no response within {CALL_TIME:?}"));
        tokio::time::timeout(CALL_TIME, answered).await.map_err(late)?
    }

    /// Exports all keys at a single revision, and returns that revision.
    async fn keys(
        &mut self,
        print: &mut impl FnMut(Copied<'_>) -> Result<(), Status>,
    ) -> Result<u64, Status> {
        let key = Bytes::from_static(&[0]);
        let range_end = Bytes::from_static(NO_END);
        let mut next = RangeRequest {
            key,
            range_end,
            limit: FIRST_PAGE_KEYS,
            ..RangeRequest::default()
        };
        loop {
            let page: RangeResponse = match self.call("KV/Range", &next).await {
                Err(status) if status.message().contains("message length too large") && next.limit > 1 => {
                    next.limit = (next.limit / 8).max(1);
                    continue;
                }
                page => page?,
            };
            if next.revision == 0 {
                next.revision = page.header.as_ref().map_or(0, |header| header.revision);
            }
            for kv in &page.kvs {
                print(record_of_key(kv))?;
            }
            let last = match page.kvs.last() {
                Some(last) if page.more => last,
                _ => return Ok(next.revision as u64),
            };
            next.key = [&last.key[..], &[0]].concat().into();
            let is_short = prost::Message::encoded_len(&page) < PAGE_BYTES;
            next.limit = if is_short { next.limit * 2 } else { next.limit / 2 }.clamp(1, PAGE_KEYS_MAX);
        }
    }

    /// Users cannot be copied, because no etcd RPC returns password hashes. "Permission denied" also
    /// implies that users exist.
    async fn warn_of_users(&mut self) {
        let has_users = match self.call::<UsersResponse>("Auth/UserList", &Empty {}).await {
            Ok(list) => !list.users.is_empty(),
            Err(status) => status.code() == Code::PermissionDenied,
        };
        if has_users {
            warn("this etcd has users, and --from-etcd does not copy them. To keep them, import a snapshot");
        }
    }

    /// Exports each lease with its full TTL, so that none expires early. Returns etcd's current revision.
    async fn leases(
        &mut self,
        print: &mut impl FnMut(Copied<'_>) -> Result<(), Status>,
    ) -> Result<u64, Status> {
        let list: LeasesResponse = self.call("Lease/LeaseLeases", &Empty {}).await?;
        for id in list.leases.iter().map(|lease| lease.id) {
            let lease: TimeToLiveResponse = self
                .call("Lease/LeaseTimeToLive", &TimeToLiveRequest { id, keys: false })
                .await?;
            if lease.granted_ttl > 0 {
                print(record_of_lease(id, lease.granted_ttl)?)?;
            }
        }
        Ok(list.header.map_or(0, |header| header.revision as u64))
    }
}
