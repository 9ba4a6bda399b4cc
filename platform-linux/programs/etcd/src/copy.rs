//! The etcd side of `ostrakon kv import`. Reads a snapshot, from stdin or from a running etcd, and writes
//! its content to stdout as `Copied` records for the parent process.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, PipeWriter, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ostrakon_cli::front::{Copied, Source, Url, warn};
use ostrakon_linux_shim::untrusted::printable;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::{Code, Status, Streaming};

use crate::http::{Transport, Undecoded};
use crate::proto::json::Message;
use crate::proto::{Empty, KeyValue, LeasesResponse, RangeRequest, RangeResponse, SnapshotResponse};
use crate::snapshot::{self, Loaded};
use crate::store::lease_id;
use crate::tls;
use crate::wire::Wire;

const CONNECT_TIME: Duration = Duration::from_secs(10);
const RESPONSE_TIME: Duration = Duration::from_secs(30);

/// The keys in one response of a scan.
const PAGE_KEYS: i64 = 10_000;

/// Enough for a page of long keys, or a list of ten million leases.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A summary of the keys at one revision.
#[derive(Default)]
struct KeySummary {
    revision: u64,
    /// The number of keys of each lease, by etcd's lease ID. Keys without a lease count under 0.
    counts: BTreeMap<i64, u64>,
    /// The highest revision at which one of the keys was put.
    last_put: u64,
}

impl KeySummary {
    fn add(&mut self, kv: &KeyValue) {
        *self.counts.entry(kv.lease).or_default() += 1;
        self.last_put = self.last_put.max(kv.mod_revision as u64);
    }

    /// How many of the revisions up to `later` were written by clients. `leases` are those that still exist.
    ///
    /// The end of a lease with keys takes exactly one revision, so all others are writes. A write that removes
    /// the last key of a lease saves that revision, but shows in the keys.
    fn writes_until(&self, later: &Self, leases: &BTreeSet<i64>) -> u64 {
        let mut ended_leases = 0;
        let mut has_changed = later.last_put > self.revision;
        for (lease, &count) in &self.counts {
            let left = later.counts.get(lease).copied().unwrap_or(0);
            if *lease != 0 && left == 0 && !leases.contains(lease) {
                ended_leases += 1;
            } else {
                has_changed |= left < count;
            }
        }

        let unexplained = later.revision.saturating_sub(self.revision + ended_leases);
        unexplained.max(has_changed.into())
    }
}

struct Etcd {
    url: Url,
    calls: SendRequest<Full<Bytes>>,
}

/// Converts a snapshot of the etcd at `url`. Once the parent has imported it and closes stdin, this also
/// reports whether clients have written meanwhile.
pub(crate) async fn run(source: &Source, url: &Url) -> Result<(), String> {
    let unreadable = |status: Status| {
        let why = printable(status.message());
        format!("cannot read {url}: {why}{}", remedy(&status, source))
    };
    let failed = |error: io::Error| error.to_string();

    let mut etcd = Etcd::connect(source, url).await?;
    let (reader, writer) = io::pipe().map_err(failed)?;
    let converted = tokio::task::spawn_blocking(|| convert(OwnedFd::from(reader).into(), true));
    etcd.download_snapshot(writer).await.map_err(unreadable)?;
    let snapshot = converted.await.expect("it does not panic").map_err(failed)?;
    drop(etcd);

    // Wait for the end of stdin, by which the parent reports that its import is complete.
    io::copy(&mut io::stdin(), &mut io::sink()).map_err(failed)?;
    let mut etcd = Etcd::connect(source, url).await?;
    let revisions = etcd.writes_since(&snapshot).await.map_err(unreadable)?;
    let mut out = output().map_err(failed)?;
    Copied::Later { revisions }.write(&mut out).map_err(failed)?;
    out.flush().map_err(failed)
}

/// Converts the snapshot on standard input.
pub(crate) fn load(checks_hash: bool) -> io::Result<()> {
    convert(io::stdin().as_fd().try_clone_to_owned()?.into(), checks_hash).map(drop)
}

fn convert(input: File, checks_hash: bool) -> io::Result<KeySummary> {
    let mut out = output()?;
    let mut summary = KeySummary::default();
    let revision = snapshot::load(input, checks_hash, |loaded| match loaded {
        Loaded::Key(kv) => {
            summary.add(&kv);
            record_of_key(&kv).write(&mut out)
        }
        Loaded::Lease { id, seconds } => record_of_lease(id, seconds)
            .map_err(|status| io::Error::other(status.message()))?
            .write(&mut out),
        Loaded::Users(users) => Copied::Users {
            directory: &users.directory,
            is_enforced: users.is_enforced,
        }
        .write(&mut out),
    })?;

    Copied::End { revision }.write(&mut out)?;
    out.flush()?;
    Ok(KeySummary { revision, ..summary })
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
        // etcd refuses a snapshot with the code `Unknown`, so only its text tells the cause.
        code if code == Code::PermissionDenied
            || ["user name", "permission denied"]
                .iter()
                .any(|text| status.message().contains(text)) =>
        {
            ". Use a client certificate with CN=root, or import a file from `etcdctl --user root snapshot save`"
        }
        // `transport_error` gives every failure of the connection or the protocol the code `Aborted`.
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
    lease_id::chosen(id).map_or_else(|_| replacement_lease_id(id), |id| id.0)
}

/// Warns at its first call.
fn replacement_lease_id(id: i64) -> u64 {
    // Ids from 2^61 to below 2^62 are positive, and below the range that `lease_id` reserves.
    const NEW_IDS: u64 = 1 << 61;
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        warn(format_args!(
            "lease id {id} is outside the store's range. Such leases get new ids, so their clients \
             cannot renew them, and they expire after their TTL"
        ));
    });
    NEW_IDS | (id as u64 % NEW_IDS)
}

impl Etcd {
    async fn connect(source: &Source, url: &Url) -> Result<Self, String> {
        let connected = tokio::time::timeout(CONNECT_TIME, Self::handshake(source, url)).await;
        connected.map_err(|_| format!("{url} did not respond within {CONNECT_TIME:?}"))?
    }

    async fn handshake(source: &Source, url: &Url) -> Result<Self, String> {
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

    /// Sends a request, and returns the stream of its responses.
    async fn call(&mut self, method: &str, request: &impl Message) -> Result<Streaming<Bytes>, Status> {
        let request = hyper::Request::post(format!("{}/etcdserverpb.{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::from(Wire::Grpc.encode(request).to_vec()))
            .map_err(|error| transport_error(&error))?;

        let response = in_time(self.calls.send_request(request)).await?;
        let response = response.map_err(|error| transport_error(&error))?;
        // A call that fails before its first response has its gRPC status in the headers, not the trailers.
        if let Some(status) = Status::from_header_map(response.headers()) {
            return Err(status);
        }

        let code = response.status();
        Ok(Streaming::new_response(
            Undecoded,
            response.into_body(),
            code,
            None,
            Some(RESPONSE_BYTES_MAX),
        ))
    }

    async fn download_snapshot(&mut self, mut pipe: PipeWriter) -> Result<(), Status> {
        let mut responses = self.call("Maintenance/Snapshot", &Empty {}).await?;
        while let Some(SnapshotResponse { blob, .. }) = next(&mut responses).await? {
            // The reader has rejected the snapshot, and reports why.
            if pipe.write_all(&blob).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// How many revisions clients have written since the snapshot. The end of a lease is not a write.
    async fn writes_since(&mut self, snapshot: &KeySummary) -> Result<u64, Status> {
        let revision = self.revision().await?;
        if revision <= snapshot.revision {
            return Ok(0);
        }

        // List the leases last, so that none is listed whose end has deleted keys by that revision.
        let keys = self.keys_at(revision).await?;
        let listed: LeasesResponse = self.request("Lease/LeaseLeases", &Empty {}).await?;
        let leases = listed.leases.iter().map(|lease| lease.id).collect();
        Ok(snapshot.writes_until(&keys, &leases))
    }

    async fn keys_at(&mut self, revision: u64) -> Result<KeySummary, Status> {
        let mut summary = KeySummary {
            revision,
            ..KeySummary::default()
        };
        let mut request = RangeRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            limit: PAGE_KEYS,
            revision: revision as i64,
            keys_only: true,
            ..RangeRequest::default()
        };

        loop {
            let page: RangeResponse = self.request("KV/Range", &request).await?;
            for kv in &page.kvs {
                summary.add(kv);
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(summary),
            }
        }
    }

    /// Sends a request that has one response.
    async fn request<R: Message>(&mut self, method: &str, request: &impl Message) -> Result<R, Status> {
        let response = next(&mut self.call(method, request).await?).await?;
        response.ok_or_else(|| Status::aborted("empty response"))
    }

    /// The cluster's revision, from a linearizable read. A snapshot shows only that of one member.
    async fn revision(&mut self) -> Result<u64, Status> {
        let request = RangeRequest {
            key: Bytes::from_static(&[0]),
            count_only: true,
            ..RangeRequest::default()
        };

        let RangeResponse { header, .. } = self.request("KV/Range", &request).await?;
        Ok(header.ok_or_else(|| Status::aborted("empty response"))?.revision as u64)
    }
}

async fn in_time<T>(response: impl Future<Output = T>) -> Result<T, Status> {
    let late = |_| Status::deadline_exceeded(format!("no response within {RESPONSE_TIME:?}"));
    tokio::time::timeout(RESPONSE_TIME, response).await.map_err(late)
}

async fn next<R: Message>(responses: &mut Streaming<Bytes>) -> Result<Option<R>, Status> {
    let bytes = in_time(responses.message()).await??;
    let decode = |bytes| R::decode(bytes).map_err(|error| transport_error(&error));
    bytes.map(decode).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each key is its lease, and the revision of its last put.
    fn summary(revision: u64, keys: &[(i64, i64)]) -> KeySummary {
        let mut summary = KeySummary::default();
        for &(lease, mod_revision) in keys {
            summary.add(&KeyValue {
                mod_revision,
                lease,
                ..KeyValue::default()
            });
        }
        KeySummary { revision, ..summary }
    }

    #[test]
    fn every_change_is_a_write_except_the_end_of_a_lease() {
        let snapshot = summary(5, &[(0, 2), (7, 3), (7, 4), (8, 5)]);

        for (change, later, leases, writes) in [
            ("two expiries", summary(7, &[(0, 2)]), &[][..], 0),
            ("an expiry after the scan", summary(6, &[(0, 2), (8, 5)]), &[], 0),
            ("a put and its delete", summary(9, &[(0, 2)]), &[], 2),
            (
                "a delete of leased keys",
                summary(6, &[(0, 2), (8, 5)]),
                &[7, 8],
                1,
            ),
            (
                "a put that empties a lease",
                summary(7, &[(0, 2), (0, 6)]),
                &[],
                1,
            ),
            ("a delete that empties a lease", summary(7, &[]), &[], 1),
        ] {
            let leases = leases.iter().copied().collect();
            assert_eq!(snapshot.writes_until(&later, &leases), writes, "{change}");
        }
    }
}
