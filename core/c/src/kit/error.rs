//! Error codes and messages for the `ostrakon_kit_...` calls, and their mapping from the Rust kit's
//! errors. Codes start at 100, so that they share one integer with `ostrakon_error`.

use core::ffi::CStr;

use ::ostrakon_kit::Error;

use crate::ostrakon_error;

/// The `ostrakon_kit_...` calls return an `ostrakon_error` or one of these. `ostrakon_error_text`
/// describes both.
#[repr(i32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_kit_error {
    /// An error that this version of the header has no name for.
    Other = 100,
    /// A required board or link callback is null.
    Function = 101,
    /// `counter_bits` is not from 16 to 64.
    CounterBits = 102,
    /// `counter_hz` is below 100.
    CounterHz = 103,
    /// The counter may wrap unnoticed during one write or one lease.
    CounterWrapsTooSoon = 104,
    /// `sector_bytes` is neither 512 nor 4096.
    SectorBytes = 105,
    /// The disk has too few sectors for any volume.
    SmallDisk = 106,
    /// `bits_per_second` is below 9600.
    LineSpeed = 107,
    /// The fence parameter is all 0, or differs between the configuration and the board. Or the peer's is the board's own.
    FenceParam = 108,
    /// The board's `random` failed, returned constant bytes, or repeated a mount's earlier node ID.
    Entropy = 109,
    /// The board has not stepped down from an earlier leadership.
    StillLeads = 110,
    /// `ostrakon_kit_start` has not succeeded yet.
    NotStarted = 111,
    /// The call does not apply to this kind of kit (elector, mount or key-value node).
    WrongKind = 112,
    /// The counter went backwards, or was not read for half of its period.
    ClockLost = 113,
    /// All disk requests have failed for `write_time_max_us`.
    DiskLost = 114,
    /// A warning: the leader has this board's fence parameter, or its slot on a link. This board is not ready.
    Twin = 115,
    /// A warning: the other controller does not respond on the link.
    LinkDown = 116,
    /// A warning: the link loops this controller's own bytes back.
    LinkEchoes = 117,
    /// The memory is smaller than the `OSTRAKON_KIT_..._BYTES` that the init call names.
    MemoryTooSmall = 118,
    /// `disk_buffer_bytes` is below `OSTRAKON_BLOCK_BYTES`.
    DiskBuffer = 119,
    /// `ostrakon_kit_init_...`: the memory holds a kit. `ostrakon_kit_start`: the run has not ended.
    InUse = 120,
    /// A warning: a store node's disk request has exceeded `write_time_max_us`.
    WriteTime = 129,
    /// `slot` is neither 1 nor 2, or the other controller has the same.
    Slot = 130,
    /// The disk or area is neither blank nor formatted.
    Foreign = 131,
    /// Both superblock copies of a disk are corrupt, or a label and a large part of an area.
    Corrupt = 132,
    /// This release does not know the format or layout version.
    Version = 133,
    /// A transfer failed, or returned wrong data.
    Transfer = 134,
    /// A write could not be read back.
    Unwritable = 135,
    /// The other controller stalled while it formatted, and could not be fenced.
    FenceFailed = 136,
    /// The area is smaller than `OSTRAKON_AREA_BYTES_MIN`, or ends beyond the chip.
    AreaSize = 137,
    /// The label appears at a wrong address, as on a chip that is smaller than `chip_bytes`.
    Aliased = 138,
    /// The chip was formatted with an area that does not lie within the given one.
    OtherArea = 139,
    /// On shared memory, the fence parameter has more than 8 bytes before its zero padding.
    FenceParamLength = 140,
    /// Shared memory needs `can_fence`, and stores no lease, host ID or boot ID.
    SharedMemoryConfig = 141,
    /// Only the leader may save.
    NotLeader = 142,
    /// The leadership ended during the save, which may or may not have taken effect.
    Deposed = 143,
    /// The save would overwrite settings that this controller has not loaded.
    SettingsStale = 144,
    /// The settings do not fit the area.
    SettingsLength = 145,
    /// The settings do not fit the buffer.
    SettingsBuffer = 146,
    /// No copy of the newest settings is intact. A save replaces them.
    SettingsCorrupt = 147,
    /// The leader saved during each attempt to load.
    SettingsBusy = 148,
    /// A conversion could not hold the peer in reset.
    PeerNotHeld = 149,
    /// `ostrakon_pins` has a null callback, a `hold_max_us` of 0, or an `is_drained` other than 0 or 1.
    Pins = 170,
    /// `ostrakon_pin_board_init`: the board already has a `fence`, `follow` or `fence_param`.
    PinBoard = 171,
    /// The pin board is not initialized or has a chip, `transfer` is null, or the I2C address exceeds 7 bits.
    Fram = 172,
    /// The configuration has a lease, but the board has no `guard`, or is a pin board.
    Lease = 173,
    /// A warning, at most once a minute: the peer keeps hanging on the bus, and is held in reset.
    PeerHangs = 174,
    /// A warning: the reset line reads low while the peer runs. Until it has been high, this board confirms no
    /// fence, and is not ready.
    ResetLine = 180,
    /// A warning, once per kit: the chip has layout 1, in which one stray write can destroy the settings.
    OldLayout = 181,
    /// A warning, at most every 10 s: a store node's disk has confirmed writes that it does not return.
    WritesDropped = 182,
    /// A warning, on the standby and at most once a minute: a heartbeat wire is faulty, or the leader's firmware
    /// does not use it. Check both wires.
    HeartbeatWire = 183,
    /// An option was set on a pin board that is not initialized, or from one of its callbacks, or the progress limit
    /// is 0.
    PinBoardOption = 184,
    /// The other controller is absent, not ready or leaving, or did not start to work after a handover for an
    /// update. The elector runs on.
    PeerNotReady = 190,
    /// Only the active controller can switch over. Nothing has changed.
    NotActive = 191,
    /// This controller has stopped its work, but the standby did not start to work. The elector runs on.
    SwitchoverFailed = 192,
    /// The elector's run has ended for another reason than the call.
    Stopped = 193,
}

impl ostrakon_kit_error {
    pub(crate) const fn text(code: i32) -> Option<&'static CStr> {
        Some(match code {
            100 => c"the kit has failed",
            101 => c"a callback is null: a board needs counter, disk_read, disk_write, disk_flush, random, \
                fence and follow; a link or chip needs read and write",
            102 => c"counter_bits must be from 16 to 64",
            103 => c"counter_hz must be at least 100",
            104 => c"the counter wraps too soon, expected a period of more than twice the sum of write_time_max_us, lease_us and linger_us: use a prescaler",
            105 => c"sector_bytes must be 512 or 4096",
            106 => c"the disk is too small, expected at least 520 KiB: check sectors",
            107 => c"bits_per_second must be at least 9600",
            108 => c"fence_param is all zeros or differs from the configuration's: set it only in the board",
            109 => c"random failed or returned constant bytes: use a hardware source, and return 0",
            110 => c"tasks of an earlier term may still be running: reset the board",
            111 => c"the kit has not started: call ostrakon_kit_start first",
            112 => c"wrong kind of kit (elector, mount or store node) for this call",
            113 => c"the counter went backwards, or was not read for half its period: check that it counts \
                up and has counter_bits bits, and reset the board",
            114 => c"the disk was down for longer than the write timeout: reset the board",
            115 => c"the peer has this board's fence_param or slot: give each board its own",
            116 => c"the peer is not responding on the link: check its power, the cable and the baud rate",
            117 => c"the link echoes the bytes sent, expected full duplex: check the cable",
            118 => c"less memory than OSTRAKON_KIT_ELECTOR_BYTES, OSTRAKON_KIT_MOUNT_BYTES(clients), or the \
                size documented for the init call",
            119 => c"disk_buffer_bytes must be at least OSTRAKON_BLOCK_BYTES",
            120 => c"the kit is in use: initialize it once per reset, and restart it only after it stops",
            129 => c"a disk request took longer than write_time_max_us: raise it, or check the disk",
            130 => c"slot must be 1 on one controller and 2 on the other",
            131 => c"the disk or area holds foreign data, expected a volume or blank: check its size, then \
                use another, or erase it and lose that data",
            132 => c"the volume is corrupt: check for other writers, then erase it (all data is lost)",
            133 => c"the volume has an unknown version: run the firmware that wrote it",
            134 => c"a transfer failed: check the device, and that the driver resets a peer that holds the bus",
            135 => c"a write cannot be read back: check the device's size and write protection",
            136 => c"cannot fence the peer before formatting: check the fence",
            137 => c"the chip or area is too small, expected an area of at least 24416 bytes within chip_bytes",
            138 => c"the label appears at a wrong offset: check chip_bytes and the driver's addressing",
            139 => c"the chip was formatted beyond area_start or area_end: widen the area, or erase it \
                (settings are lost)",
            140 => c"fence_param is too long, expected at most 8 bytes on shared memory",
            141 => c"shared memory needs the defaults of can_fence, lease_us, host and boot",
            142 => c"this board is not the leader: save on the leader",
            143 => c"leadership was lost during the save: load to see whether it took effect",
            144 => c"the chip has settings that were not loaded: load, then save again",
            145 => c"the settings are too long, expected at most 4096 bytes and (area size - 24416) / 2",
            146 => c"the buffer is too small, expected at least *length bytes",
            147 => c"the settings are corrupt: save new ones",
            148 => c"the settings kept changing during the load: try again",
            149 => c"the peer cannot be held in reset, which a conversion needs: check the reset line",
            170 => c"invalid pin setup, expected set, get, delay_us, on_leadership, a hold_max_us above 0, \
                and an is_drained of 0 or 1",
            171 => c"the board already has a fence, follow or fence_param: leave them 0, and call ostrakon_pin_board_init once",
            172 => c"the FRAM driver needs an initialized pin board without a chip, a transfer function, and on I2C a 7-bit address such as 0x50",
            173 => c"a lease needs a board with a guard callback, and no pin board: add one, or set lease_us to 0",
            174 => c"the peer keeps hanging on the bus, and is held in reset: repair or replace that board",
            180 => c"the reset line is low while the peer runs, expected high: check its wire and pull-up",
            181 => c"the chip has the fragile layout 1, expected 2: update both boards, and call ostrakon_shared_memory_convert",
            182 => c"the disk confirms writes but does not store them: replace it",
            183 => c"the leader runs, but its heartbeat wire does not pulse as expected: check both wires and its firmware",
            184 => c"set a pin board's options after ostrakon_pin_board_init and outside its callbacks, with a progress limit above 0",
            190 => c"the peer is absent, not ready or leaving: try again later",
            191 => c"this board is not active: switch over on the active one",
            192 => c"the standby did not take over: check the standby",
            193 => c"the run has ended: start another, and ask again",
            #[cfg(feature = "store")]
            200.. => return crate::ostrakon_kv_error::text(code),
            _ => return None,
        })
    }
}

/// An `ostrakon_error`, `ostrakon_kit_error` or `ostrakon_kv_error`.
#[derive(Clone, Copy)]
pub(super) struct ErrorCode(pub(super) i32);

pub(super) type KitOutcome<T = ()> = Result<T, ErrorCode>;

/// Converts a result to the integer that C receives: 0 for success.
pub(super) fn code(outcome: KitOutcome) -> i32 {
    outcome.err().unwrap_or(ostrakon_error::None.into()).0
}

impl From<ostrakon_error> for ErrorCode {
    fn from(error: ostrakon_error) -> Self {
        match error {
            // The messages of these four would mislead a kit user.
            ostrakon_error::MemoryTooSmall => ostrakon_kit_error::MemoryTooSmall.into(),
            ostrakon_error::BufferTooSmall => ostrakon_kit_error::DiskBuffer.into(),
            ostrakon_error::AlreadyStarted => ostrakon_kit_error::InUse.into(),
            ostrakon_error::PlatformFunction => ostrakon_kit_error::Function.into(),
            error => Self(error as i32),
        }
    }
}

impl From<ostrakon_kit_error> for ErrorCode {
    fn from(error: ostrakon_kit_error) -> Self {
        Self(error as i32)
    }
}

impl From<Error> for ErrorCode {
    fn from(error: Error) -> Self {
        use ostrakon_kit_error as Kit;
        Self::from(match error {
            Error::Buffer => Kit::DiskBuffer,
            Error::CounterBits(_) => Kit::CounterBits,
            Error::CounterFrequency(_) => Kit::CounterHz,
            Error::ClockWrapsTooSoon => Kit::CounterWrapsTooSoon,
            Error::SectorBytes(_) => Kit::SectorBytes,
            Error::SmallDisk => Kit::SmallDisk,
            Error::LineSpeed(_) => Kit::LineSpeed,
            Error::FenceParam => Kit::FenceParam,
            Error::FenceParamLength(_) => Kit::FenceParamLength,
            Error::SharedMemoryConfig => Kit::SharedMemoryConfig,
            Error::Lease => Kit::Lease,
            Error::PeerHangs => Kit::PeerHangs,
            Error::HeartbeatWire => Kit::HeartbeatWire,
            Error::ResetLine => Kit::ResetLine,
            Error::OldLayout => Kit::OldLayout,
            Error::Entropy => Kit::Entropy,
            Error::StillLeads => Kit::StillLeads,
            Error::ClockLost => Kit::ClockLost,
            Error::DiskLost => Kit::DiskLost,
            Error::Twin => Kit::Twin,
            Error::LinkDown => Kit::LinkDown,
            Error::LinkEchoes => Kit::LinkEchoes,
            #[cfg(feature = "store")]
            Error::WriteTime => Kit::WriteTime,
            #[cfg(feature = "store")]
            Error::WritesDropped => Kit::WritesDropped,
            #[cfg(feature = "store")]
            Error::NoVolume => return crate::ostrakon_kv_error::NoVolume.into(),
            #[cfg(feature = "store")]
            Error::StoreDamaged => return crate::ostrakon_kv_error::Damaged.into(),
            #[cfg(feature = "store")]
            Error::StoreMismatch => return crate::ostrakon_kv_error::VolumeMismatch.into(),
            #[cfg(feature = "store")]
            Error::StoreFormat(_) => return crate::ostrakon_kv_error::StoreFormat.into(),
            #[cfg(feature = "store")]
            Error::CannotListen => return crate::ostrakon_kv_error::CannotListen.into(),
            // The rest come from adapters that C does not expose, or are caught by earlier validation.
            _ => Kit::Other,
        })
    }
}
