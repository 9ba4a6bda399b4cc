//! System calls that rustix lacks. The only other `unsafe` code of this crate is in `disk/ring.rs`.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::AsRawFd;

/// The order in which the threads of a mount run if they share a processor. A flood that keeps the
/// loop busy must hold up neither the watchdog's feeding nor the disk.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Priority {
    /// The loop.
    Loop = 1,
    /// Reads and writes of the device.
    Disk,
    /// Whatever ends a process or feeds the watchdog in time.
    Guard,
}

/// Makes this thread run before all ordinary ones, however many there are. Threads and processes
/// that it starts are ordinary. Needs a privilege.
pub fn run_before_others(priority: Priority) -> io::Result<()> {
    // The kernel's `struct sched_param` is one int. That of musl has more fields.
    let priority = priority as libc::c_int;
    let policy = libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the call reads one sched_param, which lives until it returns. 0 is this thread.
    // musl's own function does nothing, so that the system call is made directly.
    match unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const priority) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Lets the kernel send SIGABRT to this process after this time, which must be below a second.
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
    let (level, name) = (libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT);
    let (value, length) = ((&raw const bytes).cast(), size_of_val(&bytes) as libc::socklen_t);
    // SAFETY: the call reads one u32, which lives until it returns.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
