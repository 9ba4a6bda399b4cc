//! The options of etcd 3.4 to 3.7 that the gateway ignores, such as those for Raft peers.
//! `sources` accepts them with a warning, so that existing etcd configurations keep working.

/// Options that take a value. Any name may have the prefix `experimental-`.
const WITH_VALUE: &str = "\
    auth-token backend-batch-interval backend-batch-limit \
    backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes client-cert-file client-key-file \
    compact-hash-check-time compaction-batch-limit compaction-sleep-interval corrupt-check-time data-dir \
    discovery discovery-cacert discovery-cert discovery-dial-timeout discovery-endpoints discovery-fallback \
    discovery-keepalive-time discovery-keepalive-timeout discovery-key discovery-password discovery-proxy \
    discovery-request-timeout discovery-srv discovery-srv-name discovery-token discovery-user \
    distributed-tracing-address distributed-tracing-instance-id distributed-tracing-sampling-rate \
    distributed-tracing-service-name downgrade-check-time election-timeout enable-v2v3 feature-gates \
    grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout heartbeat-interval \
    initial-advertise-peer-urls initial-cluster initial-cluster-state initial-cluster-token listen-peer-urls \
    log-format log-level log-output log-outputs log-package-levels log-rotation-config-json logger max-learners \
    max-snapshots max-wals metrics peer-cert-allowed-cn peer-cert-allowed-hostname peer-cert-file \
    peer-client-cert-file peer-client-key-file peer-crl-file peer-key-file peer-trusted-ca-file proxy \
    proxy-dial-timeout proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout \
    quota-backend-bytes raft-read-timeout raft-write-timeout self-signed-cert-validity snapshot-catchup-entries \
    snapshot-count v2-deprecation wal-dir warning-apply-duration warning-unary-request-duration";

/// Boolean options, which take a value only as `--name=value`.
const SWITCHES: &str = "\
    auto-tls compact-hash-check-enabled debug discovery-insecure-skip-tls-verify discovery-insecure-transport \
    enable-distributed-tracing enable-lease-checkpoint enable-lease-checkpoint-persist enable-log-rotation \
    enable-pprof enable-v2 force-new-cluster initial-corrupt-check initial-election-tick-advance memory-mlock \
    peer-auto-tls peer-client-cert-auth peer-skip-client-san-verification pre-vote skip-client-san-verification \
    socket-reuse-address \
    socket-reuse-port stop-grpc-service-on-defrag strict-reconfig-check txn-mode-write-with-shared-buffer \
    unsafe-no-fsync";

/// Option name prefixes, each with the reason why those options do not apply.
const REASONS: [(&str, &str); 4] = [
    (
        "data-dir",
        "the keys are stored on the volume, and `kv import` migrates existing etcd data",
    ),
    (
        "peer-",
        "hosts authenticate each other with the cluster key on the volume",
    ),
    ("quota-", "the size of the store is its quota"),
    ("enable-v2", "the v2 API is not supported"),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    WithValue,
    Switch,
}

/// The syntax of an ignored option. `None` if etcd has no such option, or the gateway implements it.
pub(super) fn form(name: &str) -> Option<Form> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    let lists = [(WITH_VALUE, Form::WithValue), (SWITCHES, Form::Switch)];
    let has_name = |(names, _): &(&str, Form)| names.split(' ').any(|known| known == name);
    lists.into_iter().find(has_name).map(|(_, form)| form)
}

pub(super) fn reason_ignored(name: &str) -> Option<&'static str> {
    REASONS
        .iter()
        .find(|(start, _)| name.starts_with(start))
        .map(|&(_, text)| text)
}

/// The error message, if this value asks for something that the gateway must not silently ignore.
pub(super) fn refusal(name: &str, value: &str, has_certificate: bool) -> Option<&'static str> {
    let is_on = super::args::parse_switch(value) != Ok(false);
    match name {
        "auto-tls" if is_on && !has_certificate => Some(
            "the gateway does not generate certificates. Create one with `openssl req -x509`, and use \
             --cert-file and --key-file",
        ),
        "auth-token" if value != "simple" => Some(
            "the gateway has its own token type, valid on every endpoint. Remove this option, and set the \
             token lifetime with --auth-token-ttl",
        ),
        "proxy" if is_on => Some(
            "the gateway is not a v2 proxy. Remove this option. To run only a gateway, omit --server-addr",
        ),
        _ => None,
    }
}
