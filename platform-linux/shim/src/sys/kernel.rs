//! System calls that rustix lacks. The only other `unsafe` code of this crate is in `disk/ring.rs` and
//! `disk/abandonable.rs`.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::AsRawFd;

/// The real-time priorities of a node's threads, lowest first. A network flood that saturates the event
/// loop must delay neither disk I/O nor the watchdog.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Priority {
    /// The event loop.
    Loop = 1,
    /// The disk worker threads.
    Disk,
    /// Threads that must kill a process or feed the watchdog on time.
    Guard,
}

/// Switches this thread to `SCHED_FIFO`, so that it preempts all normal threads. New threads and child
/// processes do not inherit that. Needs `CAP_SYS_NICE` or a sufficient `RLIMIT_RTPRIO`.
pub fn set_realtime_priority(priority: Priority) -> io::Result<()> {
    // The kernel's `struct sched_param` is one int. That of musl has more fields.
    let priority = priority as libc::c_int;
    let policy = libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the call reads one sched_param, which lives until it returns. 0 is this thread.
    // musl's wrapper is a stub, hence the raw system call.
    match unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const priority) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Arms a timer that sends SIGABRT to this process after `delay`, which must be under a second.
pub(crate) fn abort_after(delay: std::time::Duration) {
    // SAFETY: zeros are valid for these C types, and each pointer is valid during its call.
    unsafe {
        let (mut event, mut time, mut timer): (libc::sigevent, libc::itimerspec, libc::timer_t) =
            std::mem::zeroed();
        event.sigev_notify = libc::SIGEV_SIGNAL;
        event.sigev_signo = libc::SIGABRT;
        time.it_value.tv_nsec = delay.subsec_nanos().cast_signed().into();
        if libc::timer_create(libc::CLOCK_MONOTONIC, &raw mut event, &raw mut timer) == 0 {
            libc::timer_settime(timer, 0, &raw const time, std::ptr::null_mut());
        }
    }
}

/// Makes a TCP socket refuse output while this many bytes wait to be sent (`TCP_NOTSENT_LOWAT`).
/// Bytes that are sent and not yet acknowledged do not count.
pub(crate) fn limit_unsent(socket: &impl AsRawFd, bytes: u32) -> io::Result<()> {
    let level = libc::IPPROTO_TCP;
    let name = libc::TCP_NOTSENT_LOWAT;
    let value = (&raw const bytes).cast();
    let length = size_of_val(&bytes) as libc::socklen_t;
    // SAFETY: the call reads one u32, which lives until it returns.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
