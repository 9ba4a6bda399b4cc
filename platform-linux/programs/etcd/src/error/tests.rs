//! The gateway's errors against those that etcd's Go client recognizes.

use std::collections::BTreeSet;

use super::*;

/// The entries of etcd's `api/v3rpc/rpctypes` that the gateway has a cause for, without "etcdserver: ".
const ETCD_ERRORS: &[(Code, &[&str])] = &[
    (Code::DataLoss, &["corrupt cluster"]),
    (
        Code::FailedPrecondition,
        &[
            "authentication is not enabled",
            "bad leader transferee",
            "lease already exists",
            "not leader",
            "permission is not granted to the role",
            "role is not granted to the user",
            "role name already exists",
            "role name not found",
            "root user does not exist",
            "root user does not have root role",
            "user name already exists",
            "user name not found",
        ],
    ),
    (
        Code::InvalidArgument,
        &[
            "authentication failed, invalid user ID or password",
            "duplicate key given in txn request",
            "invalid auth management",
            "invalid sort option",
            "key is not provided",
            "key not found",
            "lease is provided",
            "permission not given",
            "request is too large",
            "revision of auth store is old",
            "role name is empty",
            "too many operations in txn request",
            "user name is empty",
            "value is provided",
        ],
    ),
    (Code::NotFound, &["member not found", "requested lease not found"]),
    (
        Code::OutOfRange,
        &[
            "mvcc: required revision has been compacted",
            "mvcc: required revision is a future revision",
            "too large lease TTL",
        ],
    ),
    (Code::PermissionDenied, &["permission denied"]),
    (
        Code::ResourceExhausted,
        &["mvcc: database space exceeded", "too many requests"],
    ),
    (Code::Unauthenticated, &["invalid auth token"]),
    (
        Code::Unavailable,
        &[
            "no leader",
            "request timed out",
            "request timed out, possibly due to connection lost",
            "server stopped",
        ],
    ),
];

#[test]
fn error_codes_and_messages_match_etcd() {
    use AuthError::*;
    use Error::*;
    let layout = Layout::plan(4096).unwrap();
    let over_limit = |limit: Limit| Error::check_limit(limit, 1 << 20, &layout).unwrap_err();
    let errors = [
        EmptyKey,
        KeyNotFound,
        ValueProvided,
        LeaseProvided,
        TooManyOps,
        DuplicateKey,
        InvalidSortOption,
        FutureRevision,
        NoSpace,
        LeaseNotFound,
        LeaseExists,
        TtlTooLarge,
        RequestTooLarge,
        TooManyRequests,
        NoLeader,
        TimedOut,
        ConnectionLost,
        Stopped,
        Corrupt,
        MemberNotFound,
        NotLeader,
        BadTransferee,
        Outdated,
        Compacted(7),
        TooLongForStore(4096),
    ]
    .into_iter()
    .chain(
        [
            NotEnabled,
            Failed,
            InvalidToken,
            Denied,
            InvalidChange,
            NoRootUser,
            NoRootRole,
            UserEmpty,
            UserExists,
            UserNotFound,
            RoleEmpty,
            RoleExists,
            RoleNotFound,
            RoleNotGranted,
            PermissionNotGiven,
            PermissionNotGranted,
        ]
        .map(Auth),
    )
    .chain([Limit::Key, Limit::List, Limit::Request].map(over_limit));
    let found: BTreeSet<(i32, String)> = errors
        .map(|error| error.status())
        .map(|status| (status.code().into(), status.message().to_owned()))
        .collect();
    let expected: BTreeSet<(i32, String)> = ETCD_ERRORS
        .iter()
        .flat_map(|&(code, texts)| {
            texts
                .iter()
                .map(move |text| (code.into(), format!("etcdserver: {text}")))
        })
        .collect();
    assert_eq!(found, expected);
}
