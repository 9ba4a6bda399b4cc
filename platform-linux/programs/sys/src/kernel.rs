//! Safe wrappers for the system calls that rustix lacks, or offers only as `unsafe` functions.
//!
//! They are collected here so that their callers need no `unsafe`. The wrappers in `ostrakon-linux-shim`
//! are re-exported.

#![allow(unsafe_code)]

use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use rustix::io::{Errno, FdFlags};
use rustix::ioctl::{Getter, NoArg, Opcode, Updater, ioctl, opcode};
use rustix::mm::{MapFlags, ProtFlags};
use rustix::net::{AddressFamily, SendFlags, SocketAddrAny, SocketFlags, SocketType};
use rustix::process::{Gid, Pid, Signal, Uid};
use rustix::thread::UnshareFlags;

pub use ostrakon_linux_shim::sys::kernel::*;

/// `WDIOC_SETTIMEOUT` and `WDIOC_GETTIMEOUT` of linux/watchdog.h: an `int`, in seconds.
const SET_TIMEOUT: Opcode = opcode::read_write::<i32>(b'W', 6);
const GET_TIMEOUT: Opcode = opcode::read::<i32>(b'W', 7);

/// `WDIOC_GETSUPPORT`. Its argument is `struct watchdog_info`: options, a version and a name.
const GET_SUPPORT: Opcode = opcode::read::<[u32; 10]>(b'W', 0);

/// `BLKFLSBUF` of linux/fs.h. It has no argument.
const FLUSH_BUFFERS: Opcode = opcode::none(0x12, 97);

/// `BLKBSZGET` and `BLKBSZSET` of linux/fs.h. Their opcodes encode a `size_t`, but they take an int.
const GET_BLOCK_SIZE: Opcode = opcode::read::<usize>(0x12, 112);
const SET_BLOCK_SIZE: Opcode = opcode::write::<usize>(0x12, 113);

/// `FS_IOC_SHUTDOWN` of ext4, xfs and f2fs. Its argument is a `u32` of flags.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);

/// Flag: drop what was not written yet, including the journal.
const SHUTDOWN_WITHOUT_LOG: u32 = 2;

/// Sets a watchdog's timeout in seconds. Returns the timeout that the device chose.
pub fn set_watchdog_timeout(device: &File, seconds: i32) -> io::Result<i32> {
    let mut value = seconds;
    // SAFETY: WDIOC_SETTIMEOUT reads and writes one int, which is an i32. A device without this ioctl
    // returns an error and touches nothing.
    unsafe { ioctl(device, Updater::<SET_TIMEOUT, i32>::new(&mut value)) }?;
    Ok(value)
}

/// A watchdog's timeout in seconds.
pub fn watchdog_timeout(device: &File) -> io::Result<i32> {
    // SAFETY: WDIOC_GETTIMEOUT writes one int, as above, and any int is an i32.
    let value = unsafe { ioctl(device, Getter::<GET_TIMEOUT, i32>::new()) }?;
    Ok(value)
}

/// A watchdog's capabilities: the `WDIOF_*` flags of linux/watchdog.h.
pub fn watchdog_options(device: &File) -> io::Result<u32> {
    // SAFETY: WDIOC_GETSUPPORT writes one struct watchdog_info of 40 bytes, and every bit pattern
    // is valid for it.
    let info = unsafe { ioctl(device, Getter::<GET_SUPPORT, [u32; 10]>::new()) }?;
    Ok(info[0])
}

/// Writes back and invalidates a block device's page cache.
pub(crate) fn flush_buffers(device: &OwnedFd) -> Result<(), Errno> {
    // SAFETY: BLKFLSBUF takes no argument and writes nothing. Other file types return an error.
    unsafe { ioctl(device, NoArg::<FLUSH_BUFFERS>::new()) }
}

/// The block size that the kernel uses to cache a block device.
pub(crate) fn block_size(device: &OwnedFd) -> Result<i32, Errno> {
    // SAFETY: BLKBSZGET writes one int. Other file types return an error.
    unsafe { ioctl(device, Getter::<GET_BLOCK_SIZE, i32>::new()) }
}

/// Sets the cache's block size. A change makes the kernel drop the device's whole page cache.
pub(crate) fn set_block_size(device: &OwnedFd, mut bytes: i32) -> Result<(), Errno> {
    // SAFETY: BLKBSZSET reads one int and writes nothing. Other file types return an error.
    unsafe { ioctl(device, Updater::<SET_BLOCK_SIZE, i32>::new(&mut bytes)) }
}

/// Forcibly shuts down the filesystem that holds `file`: it discards dirty data, and writes nothing more.
pub fn shut_down_filesystem(file: &File) -> io::Result<()> {
    let mut flags = SHUTDOWN_WITHOUT_LOG;
    // SAFETY: FS_IOC_SHUTDOWN reads one u32 and writes nothing. A filesystem without this ioctl returns
    // an error.
    Ok(unsafe { ioctl(file, Updater::<SHUTDOWN, u32>::new(&mut flags)) }?)
}

/// Tests whether this process may lock this much memory. Leaves nothing locked.
pub(super) fn may_lock(bytes: usize) -> bool {
    let anywhere = std::ptr::null_mut();
    let flags = MapFlags::PRIVATE | MapFlags::LOCKED;
    // SAFETY: the kernel chooses a free address, and nothing uses the mapping. It gets no pages.
    let trial = unsafe {
        rustix::mm::mmap_anonymous(anywhere, bytes, ProtFlags::empty(), flags)
            .and_then(|mapping| rustix::mm::munmap(mapping, bytes))
    };
    trial.is_ok()
}

/// Resets SIGCHLD. If the parent left it ignored, the kernel would discard the children's exit codes.
pub fn keep_exit_codes() {
    // SAFETY: the default action runs no code of this process.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
}

/// Lets the allocator keep this much freed memory, and serve requests of up to half of it from there. glibc
/// would otherwise return each large buffer to the kernel, and the next one would fault all its pages in again.
pub fn keep_freed_memory(bytes: i32) {
    #[cfg(target_env = "gnu")]
    // SAFETY: `mallopt` locks the allocator, and ignores a value that is out of range.
    unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, bytes);
        libc::mallopt(libc::M_MMAP_THRESHOLD, bytes / 2);
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = bytes;
}

/// Writes back a disk's dirty pages, and waits for that. Does not flush the disk's own write cache,
/// because that would wait for the writes of all its users.
pub(crate) fn write_out(disk: &OwnedFd) -> Result<(), Errno> {
    let all =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no memory. A length of 0 is everything.
    match unsafe { libc::sync_file_range(disk.as_raw_fd(), 0, 0, all) } {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}

/// A comparison skips `if_true` or `if_false` further instructions.
const fn bpf_instruction(code: u32, if_true: u8, if_false: u8, operand: u32) -> libc::sock_filter {
    libc::sock_filter {
        code: code as u16,
        jt: if_true,
        jf: if_false,
        k: operand,
    }
}

/// Disables io_uring for this thread and its future descendants, with a seccomp filter. An io_uring write
/// can outlive its process, and there is no way to see whether one is still waiting for a path to the
/// disk.
pub fn disable_io_uring() -> io::Result<()> {
    // The x32 ABI sets this bit in system call numbers.
    const X32: u32 = 0x4000_0000;
    let mut steps = [
        // Load the system call number, the first field of `seccomp_data`.
        bpf_instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        bpf_instruction(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, 0, 0, !X32),
        bpf_instruction(
            libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K,
            0,
            1,
            libc::SYS_io_uring_setup as u32,
        ),
        bpf_instruction(
            libc::BPF_RET | libc::BPF_K,
            0,
            0,
            libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32,
        ),
        bpf_instruction(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };

    // Service sandboxes often allow prctl(2), but not seccomp(2).
    // SAFETY: the kernel copies the filter, whose instructions outlive the call.
    let set =
        || match unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        };
    let installed = set().or_else(|_| {
        // Without CAP_SYS_ADMIN, the kernel accepts a filter only with `no_new_privs`.
        rustix::thread::set_no_new_privs(true)?;
        set()
    });
    if installed.is_ok() {
        // Skip the probe below, for which a sandbox may kill the process.
        return installed;
    }

    // The missing filter is harmless if io_uring is unavailable anyway.
    // SAFETY: with a null parameter pointer, the kernel reads and writes nothing.
    let probe = unsafe { libc::syscall(libc::SYS_io_uring_setup, 0, std::ptr::null::<u8>()) };
    let is_there = probe >= 0 || io::Error::last_os_error().raw_os_error() != Some(libc::ENOSYS);
    if is_there { installed } else { Ok(()) }
}

/// Moves this thread to new namespaces. A new pid namespace holds the processes that the thread
/// starts from now on.
pub fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    assert!(
        !namespaces.contains(UnshareFlags::FILES),
        "descriptors stay shared"
    );
    // SAFETY: only an unshared table of descriptors could surprise other threads, and it is
    // excluded above.
    Ok(unsafe { rustix::thread::unshare_unsafe(namespaces) }?)
}

/// Makes the kernel kill the process of `command` when the thread that started it ends.
pub fn kill_with_parent(command: &mut Command) -> &mut Command {
    let parent = rustix::process::getpid();
    let bind = move || {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have exited before the death signal was set.
        match rustix::process::getppid() {
            Some(found) if found == parent => Ok(()),
            _ => Err(Errno::SRCH.into()),
        }
    };
    // SAFETY: between fork and exec only system calls are made, and nothing is allocated: both
    // errors are numbers.
    unsafe { command.pre_exec(bind) }
}

/// Starts `command` in a new session, so that it has no controlling terminal to inject input into.
pub fn in_own_session(command: &mut Command) -> &mut Command {
    let leave = || Ok(rustix::process::setsid().map(drop)?);
    // SAFETY: between fork and exec only a system call is made, and nothing is allocated.
    unsafe { command.pre_exec(leave) }
}

/// The process group of a process, or `None` if its leader is outside our pid namespace. The kernel then
/// returns 0, which rustix takes for a pid.
pub(crate) fn group_of(process: Pid) -> io::Result<Option<Pid>> {
    // SAFETY: the call takes a number, and touches no memory.
    visible_leader(unsafe { libc::getpgid(process.as_raw_pid()) })
}

/// Like `group_of`, for the session.
pub fn session_of(process: Pid) -> io::Result<Option<Pid>> {
    // SAFETY: the call takes a number, and touches no memory.
    visible_leader(unsafe { libc::getsid(process.as_raw_pid()) })
}

fn visible_leader(result: libc::pid_t) -> io::Result<Option<Pid>> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Pid::from_raw(result))
}

/// Starts `command` with this user, primary group and supplementary groups.
pub fn as_user(command: &mut Command, uid: Uid, gid: Gid, groups: Vec<Gid>) -> &mut Command {
    let change = move || {
        rustix::thread::set_thread_groups(&groups)?;
        rustix::thread::set_thread_res_gid(gid, gid, gid)?;
        Ok(rustix::thread::set_thread_res_uid(uid, uid, uid)?)
    };
    // SAFETY: between fork and exec only system calls are made, and nothing is allocated. The child
    // has one thread, so the calls change all of it.
    unsafe { command.pre_exec(change) }
}

/// The signal with this number, to be sent to another program.
pub fn signal_for_others(number: i32) -> Signal {
    assert!(
        matches!(number, 1..=31 | 34..=64),
        "{number} is not a signal number"
    );
    // SAFETY: the number is that of a signal. This process neither blocks nor handles it by this value,
    // so its C library is not disturbed.
    unsafe { Signal::from_raw_unchecked(number) }
}

/// Makes spawning `command` fail with `ETIMEDOUT` if `until` has passed just before the exec.
pub fn start_before(command: &mut Command, until: ostrakon_core::Instant) -> &mut Command {
    let check = move || {
        if ostrakon_linux_shim::clock::now() < until {
            Ok(())
        } else {
            Err(Errno::TIMEDOUT.into())
        }
    };
    // SAFETY: between fork and exec only the clock is read, and nothing is allocated.
    unsafe { command.pre_exec(check) }
}

/// Lets the process of `command` inherit a descriptor, and appends its number to the arguments.
pub fn pass_descriptor(command: &mut Command, descriptor: OwnedFd) -> &mut Command {
    command.arg(descriptor.as_raw_fd().to_string());
    let keep_open = move || Ok(rustix::io::fcntl_setfd(&descriptor, FdFlags::empty())?);
    // SAFETY: between fork and exec only a system call is made, and nothing is allocated.
    unsafe { command.pre_exec(keep_open) }
}

/// Takes the descriptor that [`pass_descriptor`] has named in this argument. Further programs do not inherit it.
/// Call this once for each argument, before the process opens other files.
pub fn take_passed_descriptor(argument: &OsStr) -> Option<OwnedFd> {
    let number: RawFd = argument
        .to_str()?
        .parse()
        .ok()
        .filter(|&number| number > libc::STDERR_FILENO)?;
    // SAFETY: the call takes no memory, and fails unless the descriptor is open. An open one was inherited, so
    // nothing in this process owns it yet.
    unsafe {
        (libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) == 0).then(|| OwnedFd::from_raw_fd(number))
    }
}

/// Broadcasts an ARP packet on the Ethernet interface with this index.
pub fn broadcast_arp(interface: u32, packet: &[u8]) -> io::Result<()> {
    let (socket, to) = arp_socket(interface)?;
    rustix::net::sendto(&socket, packet, SendFlags::DONTWAIT, &to)?;
    Ok(())
}

/// A socket that receives the ARP packets of the interface with this index.
pub fn listen_to_arp(interface: u32) -> io::Result<OwnedFd> {
    let (socket, address) = arp_socket(interface)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket)
}

fn arp_socket(interface: u32) -> io::Result<(OwnedFd, SocketAddrAny)> {
    let socket = rustix::net::socket_with(
        AddressFamily::PACKET,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        None,
    )?;

    let to = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: interface as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff; 8],
    };
    // SAFETY: `to` is a whole, initialised address of this length.
    let to = unsafe { SocketAddrAny::read((&raw const to).cast(), size_of_val(&to) as u32) };
    Ok((socket, to))
}

/// The credentials of a datagram's sender.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    /// `None` for a process outside this pid namespace, which the type of rustix cannot express.
    pub pid: Option<Pid>,
    pub uid: u32,
}

/// Receives a datagram from a socket with `SO_PASSCRED`, without blocking. The control buffer fits only
/// the credentials, so the kernel closes any file descriptors that were passed.
pub fn receive_with_sender(socket: &impl AsRawFd, bytes: &mut [u8]) -> io::Result<(usize, Sender)> {
    #[repr(C)]
    struct Control(libc::cmsghdr, libc::ucred);

    let mut part = libc::iovec {
        iov_base: bytes.as_mut_ptr().cast(),
        iov_len: bytes.len(),
    };
    // SAFETY: zeros are valid for these C types.
    let (mut message, mut control): (libc::msghdr, Control) = unsafe { std::mem::zeroed() };
    message.msg_iov = &raw mut part;
    message.msg_iovlen = 1;
    message.msg_control = (&raw mut control).cast();
    message.msg_controllen = size_of::<Control>() as _;

    // SAFETY: the call writes only to the two buffers, which have these lengths and outlive it.
    let length = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, libc::MSG_DONTWAIT) };
    let length = usize::try_from(length).map_err(|_| io::Error::last_os_error())?;

    let pid = if control.0.cmsg_type == libc::SCM_CREDENTIALS {
        Pid::from_raw(control.1.pid)
    } else {
        None
    };
    Ok((
        length,
        Sender {
            pid,
            uid: control.1.uid,
        },
    ))
}

/// `struct mount_attr` of linux/mount.h.
#[repr(C)]
struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

const MOUNT_ATTR_RDONLY: u64 = 1;
const MOUNT_ATTR_NODEV: u64 = 4;

/// Makes this mount read-only, but not its filesystem. Needs Linux 5.12.
pub fn forbid_writes(mount_point: &CStr) -> io::Result<()> {
    set_mount(mount_point, 0, MOUNT_ATTR_RDONLY, 0)
}

/// Whether this kernel has the call behind [`forbid_writes`].
pub fn can_forbid_writes() -> bool {
    forbid_writes(c"").is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Forbids opening devices on this mount and on all mounts below it. Needs Linux 5.12.
pub fn forbid_devices(mount_point: &CStr) -> io::Result<()> {
    set_mount(mount_point, libc::AT_RECURSIVE, MOUNT_ATTR_NODEV, 0)
}

/// Allows opening devices on this mount, but not on the mounts below it.
pub fn allow_devices(mount_point: &CStr) -> io::Result<()> {
    set_mount(mount_point, 0, 0, MOUNT_ATTR_NODEV)
}

fn set_mount(mount_point: &CStr, flags: i32, set: u64, clear: u64) -> io::Result<()> {
    let attributes = MountAttributes {
        set,
        clear,
        propagation: 0,
        user_namespace: 0,
    };
    let size = size_of::<MountAttributes>();
    // SAFETY: the call reads the path and the attributes, which live until it returns.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            mount_point.as_ptr(),
            flags,
            &raw const attributes,
            size,
        )
    };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// `struct prctl_mm_map` of linux/prctl.h: the memory layout of a process.
#[repr(C)]
struct MemoryLayout {
    code: [u64; 2],
    data: [u64; 2],
    heap: [u64; 2],
    stack: u64,
    arguments: [u64; 2],
    environment: [u64; 2],
    auxiliary: *const u64,
    auxiliary_size: u32,
    executable: i32,
}

const PR_SET_MM: i32 = 35;
const PR_SET_MM_MAP: libc::c_ulong = 14;

/// Empties `/proc/self/cmdline`, so `ps` shows only the name. Any user can read that file, and doing so
/// takes this process's mmap lock, which can stall its allocations.
///
/// Must run before there are other threads.
pub fn hide_arguments() -> io::Result<()> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    // The command name may contain spaces. Field 3 follows it.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let fields: Vec<u64> = fields
        .split_whitespace()
        .map(|field| field.parse().unwrap_or(0))
        .collect();
    let field = |number: usize| fields.get(number - 3).copied().unwrap_or(0);

    // SAFETY: brk(0) changes nothing, and returns the current break.
    let heap_end = unsafe { libc::syscall(libc::SYS_brk, 0_usize) } as usize as u64;
    // The field numbers are those of proc_pid_stat(5). Only `arguments` changes: it ends where it starts.
    let layout = MemoryLayout {
        code: [field(26), field(27)],
        data: [field(45), field(46)],
        heap: [field(47), heap_end],
        stack: field(28),
        arguments: [field(48), field(48)],
        environment: [field(50), field(51)],
        auxiliary: std::ptr::null(),
        auxiliary_size: 0,
        executable: -1,
    };

    let size = size_of::<MemoryLayout>();
    // SAFETY: the call reads the struct, which lives until it returns. It only changes what the
    // kernel reports to others, because the heap end is the current one.
    match unsafe { libc::prctl(PR_SET_MM, PR_SET_MM_MAP, &raw const layout, size, 0_usize) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Runs `handler` when the process exits normally, while its other threads still run.
pub fn call_at_exit(handler: extern "C" fn()) {
    // SAFETY: a function pointer stays valid until the process ends. A failure only omits the call.
    unsafe { libc::atexit(handler) };
}
