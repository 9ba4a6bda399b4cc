//! Helpers for all entry points: validates pointers and values from C, and converts between the C
//! structures in `types.rs` and core's types.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use core::{ptr, slice};

use ostrakon_core::{
    Ballot, BootId, Config, DiskRequest, Duration, FenceParam, FenceRequest, HostId, NetRequest, Rid, Term,
    VoterConfig,
};

use crate::memory::checksum;
use crate::{
    ostrakon_address, ostrakon_ballot, ostrakon_config, ostrakon_disk_kind, ostrakon_disk_request,
    ostrakon_error, ostrakon_fence_request, ostrakon_net_kind, ostrakon_net_request,
};

/// The result of a call, before it becomes an error code.
pub(crate) type Outcome<T = ()> = Result<T, ostrakon_error>;

/// Checks that a pointer from C is aligned and not null.
pub(crate) fn check_pointer<T>(pointer: *const T) -> Outcome {
    if pointer.is_null() {
        return Err(ostrakon_error::NullPointer);
    }
    if !pointer.is_aligned() {
        return Err(ostrakon_error::Misaligned);
    }
    Ok(())
}

/// Writes a result through a pointer from C.
///
/// # Safety
/// `to` is null or valid for writing a `T`.
pub(crate) unsafe fn write_out<T>(to: *mut T, value: T) -> Outcome {
    check_pointer(to)?;
    // SAFETY: not null, aligned, and valid as the caller promises.
    unsafe { to.write(value) };
    Ok(())
}

/// Copies a callback table, after checking that the function pointers at the offsets `needed` are not null.
///
/// # Safety
/// `functions` is null or points to a `T`. Only the fields at `needed` may be invalid, by being
/// null.
pub(crate) unsafe fn read_callbacks<T: Copy>(functions: *const T, needed: &[usize]) -> Outcome<T> {
    check_pointer(functions)?;

    // A Rust function pointer is never null, so even copying a `T` with a null callback would be
    // undefined behaviour. The required fields are therefore read as integers first.
    // SAFETY: not null, aligned, and as large as the caller promises. A function pointer has the
    // size of a `usize`.
    let function = |at: &usize| unsafe { functions.byte_add(*at).cast::<usize>().read() };
    if needed.iter().any(|at| function(at) == 0) {
        return Err(ostrakon_error::PlatformFunction);
    }

    // SAFETY: all required functions are set.
    Ok(unsafe { *functions })
}

/// Borrows bytes from C for reading.
///
/// # Safety
/// `bytes` is null or valid for reading `length` bytes during the call.
pub(crate) unsafe fn bytes<'a>(bytes: *const u8, length: usize) -> Outcome<&'a [u8]> {
    match (bytes.is_null(), length) {
        (_, 0) => Ok(&[]),
        (true, _) => Err(ostrakon_error::NullPointer),
        (_, length) if isize::try_from(length).is_err() => Err(ostrakon_error::UnknownValue),
        // SAFETY: not null, no longer than any object can be, and valid as the caller promises.
        _ => Ok(unsafe { slice::from_raw_parts(bytes, length) }),
    }
}

/// Borrows bytes from C for reading and writing.
///
/// # Safety
/// `bytes` is null or valid for reading and writing `length` bytes during the call.
pub(crate) unsafe fn bytes_mut<'a>(bytes: *mut u8, length: usize) -> Outcome<&'a mut [u8]> {
    match (bytes.is_null(), length) {
        (_, 0) => Ok(&mut []),
        (true, _) => Err(ostrakon_error::NullPointer),
        (_, length) if isize::try_from(length).is_err() => Err(ostrakon_error::UnknownValue),
        // SAFETY: not null, no longer than any object can be, and valid as the caller promises.
        _ => Ok(unsafe { slice::from_raw_parts_mut(bytes, length) }),
    }
}

/// Borrows the first `needed` bytes of a buffer from C, and zeroes them.
///
/// # Safety
/// `buffer` is null or valid for reading and writing `length` bytes during the call.
pub(crate) unsafe fn buffer<'a>(buffer: *mut u8, length: usize, needed: usize) -> Outcome<&'a mut [u8]> {
    if buffer.is_null() {
        return Err(ostrakon_error::NullPointer);
    }
    if length < needed {
        return Err(ostrakon_error::BufferTooSmall);
    }

    // Uninitialized memory is not a valid `[u8]`, so zero it first.
    // SAFETY: not null, at least `needed` bytes long, and valid as the caller promises.
    unsafe {
        buffer.write_bytes(0, needed);
        Ok(slice::from_raw_parts_mut(buffer, needed))
    }
}

impl From<Ballot> for ostrakon_ballot {
    fn from(ballot: Ballot) -> Self {
        Self {
            term: ballot.term.0,
            rid: ballot.rid.value(),
        }
    }
}

impl ostrakon_ballot {
    pub(crate) fn read(self) -> Outcome<Ballot> {
        let rid = Rid::new(self.rid).ok_or(ostrakon_error::UnknownValue)?;
        Ok(Ballot {
            term: Term(self.term),
            rid,
        })
    }
}

impl From<SocketAddr> for ostrakon_address {
    fn from(addr: SocketAddr) -> Self {
        let mut ip = [0; 16];
        let (family, scope) = match addr {
            SocketAddr::V4(v4) => {
                ip[..4].copy_from_slice(&v4.ip().octets());
                (4, 0)
            }
            SocketAddr::V6(v6) => {
                ip = v6.ip().octets();
                (6, v6.scope_id())
            }
        };

        Self {
            ip,
            scope,
            port: addr.port(),
            family,
            reserved: 0,
        }
    }
}

impl ostrakon_address {
    pub(crate) fn read(&self) -> Outcome<SocketAddr> {
        let [a, b, c, d, ..] = self.ip;
        match (self.family, self.port) {
            (_, 0) => Err(ostrakon_error::ConfigAddress),
            (4, port) => Ok(SocketAddr::new(IpAddr::V4(Ipv4Addr::new(a, b, c, d)), port)),
            (6, port) => Ok(SocketAddrV6::new(Ipv6Addr::from(self.ip), port, 0, self.scope).into()),
            _ => Err(ostrakon_error::ConfigAddress),
        }
    }
}

/// Converts a C boolean. Values other than 0 and 1 are an error.
pub(crate) fn read_bool(value: u8) -> Outcome<bool> {
    match value {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(ostrakon_error::UnknownValue),
    }
}

fn nonzero_duration(time_us: u64) -> Outcome<Duration> {
    (time_us > 0)
        .then_some(Duration(time_us))
        .ok_or(ostrakon_error::ConfigTime)
}

/// The address of a voter that does not listen.
const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Placeholders for the `Config` that the default times come from.
pub(crate) const ANY_RID: Rid = Rid::new(1).unwrap();
pub(crate) const NO_PARAM: FenceParam = FenceParam([0; _]);

impl ostrakon_config {
    /// The defaults, with the timeouts of `config`. The rid, address and seed are invalid placeholders.
    ///
    /// Call this in a const context. Building a `Config` at run time would link its 16 KiB checksum table.
    pub(crate) const fn with_times_of(config: &Config) -> Self {
        let voter = VoterConfig::fencing(NO_ADDRESS, NO_PARAM);
        Self {
            size: size_of::<Self>() as u32,
            transfer_blocks: 1,
            rid: 0,
            seed: [0; _],
            host: 0,
            boot: [0; 16],
            write_time_max_us: config.write_time_max.0,
            silence_max_us: config.silence_max.0,
            recovery_time_us: config.recovery_time.0,
            unmount_time_max_us: 0,
            step_down_time_us: config.step_down_time.0,
            lease_us: 0,
            linger_us: 0,
            fence_time_max_us: voter.fence_time_max.0,
            clock_error_ppm: voter.clock_error_ppm,
            voter: config.voter.is_some() as u8,
            can_fence: config.voter.is_some() as u8,
            reserved: [0; 2],
            server_addr: ostrakon_address {
                ip: [0; _],
                scope: 0,
                port: 0,
                family: 0,
                reserved: 0,
            },
            fence_param: [0; _],
            service: ptr::null(),
        }
    }

    /// Borrows a configuration from C.
    ///
    /// # Safety
    /// `config` is null or points to an `ostrakon_config`.
    pub(crate) unsafe fn borrow<'a>(config: *const Self) -> Outcome<&'a Self> {
        check_pointer(config)?;
        // SAFETY: not null, and aligned.
        Ok(unsafe { &*config })
    }

    /// Checks and converts the configuration of a mount.
    pub(crate) fn read(&self) -> Outcome<Config> {
        let voter = if read_bool(self.voter)? {
            Some(self.read_voter(self.server_addr.read()?)?)
        } else {
            None
        };
        self.read_with(voter)
    }

    /// Checks and converts the configuration of an elector.
    pub(crate) fn read_elector(&self) -> Outcome<Config> {
        self.read_with(Some(self.read_voter(NO_ADDRESS)?))
    }

    fn read_with(&self, voter: Option<VoterConfig>) -> Outcome<Config> {
        let rid = Rid::new(self.rid).ok_or(ostrakon_error::ConfigRid)?;
        if self.seed == [0; _] {
            return Err(ostrakon_error::ConfigSeed);
        }
        if !(1..=ostrakon_core::bounds::TRANSFER_BLOCKS_MAX).contains(&self.transfer_blocks) {
            return Err(ostrakon_error::ConfigTransferBlocks);
        }

        let config = Config {
            rid,
            host: HostId(self.host),
            boot: BootId(self.boot),
            voter,
            write_time_max: nonzero_duration(self.write_time_max_us)?,
            transfer_blocks: self.transfer_blocks,
            silence_max: nonzero_duration(self.silence_max_us)?,
            recovery_time: nonzero_duration(self.recovery_time_us)?,
            // In C, 0 means that the option is not set, so the error for 0 becomes `None`.
            unmount_time_max: nonzero_duration(self.unmount_time_max_us).ok(),
            step_down_time: Duration(self.step_down_time_us),
            checksum,
            padded: ostrakon_core::platform::checksum::padded,
        };
        config.check().map_err(|_| ostrakon_error::ConfigTime)?;
        Ok(config)
    }

    fn read_voter(&self, server_addr: SocketAddr) -> Outcome<VoterConfig> {
        let can_fence = read_bool(self.can_fence)?;
        // A voter that can neither fence a former leader nor wait for its lease could never replace it.
        if !can_fence && self.lease_us == 0 {
            return Err(ostrakon_error::ConfigFence);
        }

        Ok(VoterConfig {
            server_addr,
            fence_param: FenceParam(self.fence_param),
            can_fence,
            lease: nonzero_duration(self.lease_us).ok(),
            clock_error_ppm: self.clock_error_ppm,
            linger: Duration(self.linger_us),
            fence_time_max: nonzero_duration(self.fence_time_max_us)?,
        })
    }
}

impl From<&FenceRequest> for ostrakon_fence_request {
    fn from(request: &FenceRequest) -> Self {
        let victim = &request.victim;
        Self {
            victim: victim.ballot.into(),
            host: victim.host.0,
            boot: victim.boot.0,
            address: victim.addr.into(),
            fence_param: victim.fence_param.0,
            attempt: request.attempt,
            reserved: 0,
        }
    }
}

impl From<NetRequest> for ostrakon_net_request {
    fn from(request: NetRequest) -> Self {
        let none = ostrakon_address::default();
        let (kind, conn, address) = match request {
            NetRequest::Listen(addr) => (ostrakon_net_kind::Listen, 0, addr.into()),
            NetRequest::Unlisten => (ostrakon_net_kind::Unlisten, 0, none),
            NetRequest::Connect(conn, addr) => (ostrakon_net_kind::Connect, conn.0, addr.into()),
            NetRequest::Close(conn) => (ostrakon_net_kind::Close, conn.0, none),
        };
        Self { kind, conn, address }
    }
}

impl From<DiskRequest> for ostrakon_disk_request {
    fn from(request: DiskRequest) -> Self {
        let (kind, first_block, count, durable, limit) = match request {
            DiskRequest::Read {
                first, count, limit, ..
            } => (ostrakon_disk_kind::Read, first.0, count, false, limit),
            DiskRequest::Write {
                first,
                count,
                durable,
                limit,
                ..
            } => (ostrakon_disk_kind::Write, first.0, count, durable, limit),
            DiskRequest::Flush { limit, .. } => (ostrakon_disk_kind::Flush, 0, 0, false, limit),
        };

        Self {
            kind,
            id: request.id().0,
            first_block,
            limit_us: limit.0,
            count,
            durable: u32::from(durable),
        }
    }
}
