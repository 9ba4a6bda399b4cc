//! The gateway's errors, and their mapping from store errors and to gRPC statuses. Clients match on
//! etcd's codes and messages, so these are reproduced exactly.

use std::fmt::Display;
use std::sync::Arc;

use ostrakon_core::store::{Failure, Layout};
use ostrakon_host::kv;
use ostrakon_offline::store::limit::Limit;
use tonic::{Code, Status};

use crate::log::RateLimitedLog;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug)]
pub(crate) enum Error {
    EmptyKey,
    KeyNotFound,
    ValueProvided,
    LeaseProvided,
    TooManyOps,
    DuplicateKey,
    InvalidSortOption,
    /// With the oldest revision that is still available.
    Compacted(u64),
    FutureRevision,
    NoSpace,
    LeaseNotFound,
    LeaseExists,
    TtlTooLarge,
    RequestTooLarge,
    /// Reading stopped at the limit, so `found` may be only a lower bound.
    MessageTooLarge {
        found: usize,
        allowed: usize,
    },
    TooManyRequests,
    NoLeader,
    TimedOut,
    DeadlineExceeded,
    /// The gateway's store connection has ended, so the request's outcome is unknown.
    ConnectionLost,
    Stopped,
    Corrupt,
    NoElectedLeader,
    NotElected,
    NoLeaderKey,
    SessionExpired,
    UnknownService,
    MemberNotFound,
    NotLeader,
    BadTransferee,
    Auth(AuthError),
    // etcd does not have the following ones.
    /// The options do not admit this client or web page. With the reason, and the option that would.
    NotAdmitted(Arc<str>),
    /// The options allow the request, but the store does not. Made by [`Error::logged_over_limit`].
    OverLimit(Limit),
    /// The request is too long for the leader, which accepts at most this many bytes.
    TooLongForStore(usize),
    /// The write was applied, but its response is too large or was compacted.
    ResponseLost,
    /// The users or members have changed since the gateway authorized the request, so the store did not
    /// execute it. The gateway retries it.
    Outdated,
    /// The store's format predates metadata for users and members.
    OldFormat,
    /// The gateway does not support the call. The text tells the client what to use instead.
    Unimplemented(&'static str),
    Invalid(String),
    /// The bytes are not gRPC, or not protobuf.
    Malformed(String),
    Unavailable(String),
    /// The store has the mark of an unfinished import.
    UnfinishedImport,
    /// The host needs an operator. A client would retry `Unavailable` until it times out.
    Misconfigured(String),
    /// A gRPC status that is passed on unchanged, usually from a transport failure.
    Transport(Status),
}

/// An error from authentication, authorization or user management.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthError {
    NotEnabled,
    Failed,
    NoPassword,
    PasswordTooLong,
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
}

impl AuthError {
    const fn code_and_message(self) -> (Code, &'static str) {
        use Code::{FailedPrecondition, InvalidArgument, Unknown};
        match self {
            Self::NotEnabled => (FailedPrecondition, "etcdserver: authentication is not enabled"),
            Self::Failed => (
                InvalidArgument,
                "etcdserver: authentication failed, invalid user ID or password",
            ),
            Self::NoPassword => (
                Unknown,
                "auth: authentication failed, password was given for no password user",
            ),
            Self::PasswordTooLong => (Unknown, "bcrypt: password length exceeds 72 bytes"),
            Self::InvalidToken => (Code::Unauthenticated, "etcdserver: invalid auth token"),
            Self::Denied => (Code::PermissionDenied, "etcdserver: permission denied"),
            Self::InvalidChange => (InvalidArgument, "etcdserver: invalid auth management"),
            Self::NoRootUser => (FailedPrecondition, "etcdserver: root user does not exist"),
            Self::NoRootRole => (
                FailedPrecondition,
                "etcdserver: root user does not have root role",
            ),
            Self::UserEmpty => (InvalidArgument, "etcdserver: user name is empty"),
            Self::UserExists => (FailedPrecondition, "etcdserver: user name already exists"),
            Self::UserNotFound => (FailedPrecondition, "etcdserver: user name not found"),
            Self::RoleEmpty => (InvalidArgument, "etcdserver: role name is empty"),
            Self::RoleExists => (FailedPrecondition, "etcdserver: role name already exists"),
            Self::RoleNotFound => (FailedPrecondition, "etcdserver: role name not found"),
            Self::RoleNotGranted => (FailedPrecondition, "etcdserver: role is not granted to the user"),
            Self::PermissionNotGiven => (InvalidArgument, "etcdserver: permission not given"),
            Self::PermissionNotGranted => (
                FailedPrecondition,
                "etcdserver: permission is not granted to the role",
            ),
        }
    }
}

impl From<AuthError> for Error {
    fn from(error: AuthError) -> Self {
        Self::Auth(error)
    }
}

impl From<kv::Error> for Error {
    fn from(error: kv::Error) -> Self {
        match error {
            kv::Error::Store(Failure::TooLong(max)) => Self::TooLongForStore(max as usize),
            kv::Error::Store(Failure::Full) => Self::NoSpace,
            kv::Error::Store(Failure::Compacted(oldest)) => Self::Compacted(oldest),
            kv::Error::Store(Failure::STALE) => Self::Outdated,
            kv::Error::Store(Failure::Future(_)) => Self::FutureRevision,
            kv::Error::Store(Failure::NoSuchLease) => Self::LeaseNotFound,
            kv::Error::Store(Failure::TooManyWatches) => Self::TooManyRequests,
            kv::Error::Store(Failure::Damaged(_) | Failure::Stuck { .. }) => Self::Corrupt,
            kv::Error::Store(Failure::Malformed) => Self::Invalid(error.to_string()),
            kv::Error::Evicted => Self::ConnectionLost,
            kv::Error::Closed => Self::Stopped,
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl Error {
    pub(crate) fn over_limit(limit: Limit, found: usize, allowed: usize, layout: &Layout) -> Self {
        let what = match limit {
            Limit::Key => format!("a key of {found} bytes"),
            Limit::Request => format!("{found} bytes"),
            _ => format!("{found} compares or operations"),
        };
        let remedy = limit.remedy(layout, found);
        Self::logged_over_limit(
            limit,
            format_args!("found {what}, expected at most {allowed}. {remedy}"),
        )
    }

    /// Clients match on etcd's exact error text, so the limit and its remedy go to the log.
    pub(crate) fn logged_over_limit(limit: Limit, why: impl Display) -> Self {
        // Each limit has its own rate limit, so that one kind of violation cannot hide the others.
        static LONG_KEY: RateLimitedLog = RateLimitedLog::new();
        static LONG_REQUEST: RateLimitedLog = RateLimitedLog::new();
        static LONG_LIST: RateLimitedLog = RateLimitedLog::new();

        let log = match limit {
            Limit::Key => &LONG_KEY,
            Limit::Request => &LONG_REQUEST,
            _ => &LONG_LIST,
        };
        log.log(format_args!("a request exceeded a store limit: {why}"));
        Self::OverLimit(limit)
    }

    pub(crate) fn check_limit(limit: Limit, found: usize, layout: &Layout) -> Result<()> {
        match limit.of(layout) {
            allowed if found > allowed => Err(Self::over_limit(limit, found, allowed, layout)),
            _ => Ok(()),
        }
    }

    pub(crate) fn status(&self) -> Status {
        use Code::{
            FailedPrecondition, InvalidArgument, OutOfRange, ResourceExhausted, Unavailable, Unknown,
        };
        let (code, text) = match self {
            Self::EmptyKey => (InvalidArgument, "etcdserver: key is not provided"),
            Self::KeyNotFound => (InvalidArgument, "etcdserver: key not found"),
            Self::ValueProvided => (InvalidArgument, "etcdserver: value is provided"),
            Self::LeaseProvided => (InvalidArgument, "etcdserver: lease is provided"),
            Self::TooManyOps | Self::OverLimit(Limit::List) => {
                (InvalidArgument, "etcdserver: too many operations in txn request")
            }
            Self::DuplicateKey => (InvalidArgument, "etcdserver: duplicate key given in txn request"),
            Self::InvalidSortOption => (InvalidArgument, "etcdserver: invalid sort option"),
            Self::Compacted(_) => (
                OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            Self::FutureRevision => (
                OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            Self::NoSpace => (ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            Self::LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
            Self::LeaseExists => (FailedPrecondition, "etcdserver: lease already exists"),
            Self::TtlTooLarge => (OutOfRange, "etcdserver: too large lease TTL"),
            Self::RequestTooLarge | Self::OverLimit(_) | Self::TooLongForStore(_) => {
                (InvalidArgument, "etcdserver: request is too large")
            }
            Self::TooManyRequests => (ResourceExhausted, "etcdserver: too many requests"),
            Self::NoLeader => (Unavailable, "etcdserver: no leader"),
            Self::TimedOut => (Unavailable, "etcdserver: request timed out"),
            Self::DeadlineExceeded => (Code::DeadlineExceeded, "context deadline exceeded"),
            Self::ConnectionLost => (
                Unavailable,
                "etcdserver: request timed out, possibly due to connection lost",
            ),
            Self::Stopped => (Unavailable, "etcdserver: server stopped"),
            Self::Corrupt => (Code::DataLoss, "etcdserver: corrupt cluster"),
            Self::NoElectedLeader => (Unknown, "election: no leader"),
            Self::NotElected => (Unknown, "election: not leader"),
            Self::NoLeaderKey => (Unknown, "\"leader\" field must be provided"),
            Self::SessionExpired => (Unknown, "mutex: session is expired"),
            Self::UnknownService => (Code::NotFound, "unknown service"),
            Self::MemberNotFound => (Code::NotFound, "etcdserver: member not found"),
            Self::NotLeader => (FailedPrecondition, "etcdserver: not leader"),
            Self::BadTransferee => (FailedPrecondition, "etcdserver: bad leader transferee"),
            Self::Auth(error) => error.code_and_message(),
            Self::Outdated => (InvalidArgument, "etcdserver: revision of auth store is old"),
            Self::OldFormat => (
                FailedPrecondition,
                "ostrakon: this store has format 2, which does not support users or members. Stop ostrakon \
                 on all hosts, and run `ostrakon upgrade DEVICE`",
            ),
            Self::ResponseLost => (
                Unknown,
                "ostrakon: the write was applied, but its response is too large to send. Request fewer \
                 previous values (prev_kv)",
            ),
            Self::MessageTooLarge { found, allowed } => {
                return Status::resource_exhausted(format!(
                    "grpc: received message larger than max ({found} vs. {allowed})"
                ));
            }
            Self::NotAdmitted(why) => return Status::permission_denied(format!("ostrakon: {why}")),
            Self::Unimplemented(remedy) => return Status::unimplemented(format!("ostrakon: {remedy}")),
            Self::Invalid(why) => return Status::invalid_argument(format!("ostrakon: {why}")),
            Self::Malformed(why) => return Status::internal(format!("ostrakon: {why}")),
            Self::Misconfigured(why) => return Status::failed_precondition(format!("ostrakon: {why}")),
            Self::Unavailable(why) => return Status::unavailable(format!("ostrakon: {why}")),
            Self::UnfinishedImport => {
                return Status::unavailable(format!("ostrakon: {}", kv::UNFINISHED_IMPORT));
            }
            Self::Transport(status) => return status.clone(),
        };
        Status::new(code, text)
    }
}

#[cfg(test)]
mod tests;
