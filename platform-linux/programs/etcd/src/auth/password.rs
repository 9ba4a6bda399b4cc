//! Hashes and verifies passwords with bcrypt, as etcd does. bcrypt is slow by design, so it runs on a
//! limited number of blocking threads, off the thread that serves clients.

use std::sync::LazyLock;

use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::error::{AuthError, Error, Result};

/// bcrypt would ignore the rest of a longer password.
const PASSWORD_BYTES_MAX: usize = 72;

/// Logins leave half of the CPUs to the voter and to other clients.
static THREADS: LazyLock<Semaphore> = LazyLock::new(|| {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Semaphore::new((processors / 2).clamp(1, 8))
});

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    // The thread holds the permit until it finishes, even if the call is cancelled.
    let permit = THREADS.acquire().await;
    let done = tokio::task::spawn_blocking(move || (work(), permit).0);
    done.await.map_err(|_| Error::Stopped)
}

pub(crate) async fn hash(password: String, cost: u32) -> Result<Bytes> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(AuthError::PasswordTooLong.into());
    }

    match run_blocking(move || bcrypt::hash_with_result(password, cost)).await? {
        Ok(hash) => Ok(hash.format_for_version(bcrypt::Version::TwoA).into()),
        Err(error) => Err(Error::Unavailable(format!(
            "the password cannot be hashed: {error}"
        ))),
    }
}

pub(crate) async fn matches(password: String, hash: Bytes) -> Result<bool> {
    run_blocking(move || {
        std::str::from_utf8(&hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
    })
    .await
}
