//! The faults that `search` draws.

use ostrakon_core::format::VolumeFormat;
use ostrakon_core::{DiskError, Duration, FenceOutcome};

use super::noise::{Noise, ReadError};
use super::{BadRead, Chassis, Frequency};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    PowerCut,
    Reset,
    Freeze,
    LineCut,
    LineErrors,
    DiskOutage,
    DiskErrors,
    BadReads,
    FenceFails,
    BusNoise,
    ListenFails,
    BadBlock,
}

impl Fault {
    pub(super) const ALL: [(Self, &'static str); 12] = [
        (Self::PowerCut, "power cut"),
        (Self::Reset, "reset"),
        (Self::Freeze, "freeze"),
        (Self::LineCut, "line cut"),
        (Self::LineErrors, "line errors"),
        (Self::DiskOutage, "disk outage"),
        (Self::DiskErrors, "disk errors"),
        (Self::BadReads, "bad reads"),
        (Self::FenceFails, "failing fence"),
        (Self::BusNoise, "bus noise"),
        (Self::ListenFails, "failing listen"),
        (Self::BadBlock, "bad region block"),
    ];

    /// Ends the fault, if it lasts.
    pub(super) fn end(self, chassis: &mut Chassis) {
        match self {
            Self::PowerCut | Self::Reset | Self::Freeze | Self::BadBlock => {}
            Self::LineCut => chassis.is_line_cut = false,
            Self::LineErrors => chassis.line_error_percent = 0,
            Self::DiskOutage => chassis.disk.outage = None,
            Self::DiskErrors => chassis.disk_error_percent = 0,
            Self::BadReads => {
                for board in &mut chassis.boards {
                    board.driver.fault = None;
                }
            }
            Self::FenceFails => chassis.fence = FenceOutcome::Done,
            Self::BusNoise => chassis.noise = None,
            Self::ListenFails => {
                for board in &mut chassis.boards {
                    board.cannot_listen = false;
                }
            }
        }
    }

    pub(super) fn begin(self, chassis: &mut Chassis, time: Duration) {
        let anyone = chassis.dice.below(2) as usize;
        let board = match chassis.writer().or(chassis.leader()) {
            Some(active) if !chassis.dice.one_in(3) => active,
            _ => anyone,
        };
        chassis.trace(board, format_args!("FAULT {self:?} for {time:?}"));
        let dice = &mut chassis.dice;
        match self {
            Self::PowerCut => chassis.power_cycle(),
            Self::Reset => chassis.reset(board, Some(time)),
            Self::Freeze => chassis.freeze(board, time),
            Self::LineCut => chassis.is_line_cut = true,
            Self::LineErrors => chassis.line_error_percent = dice.scattered(2, 60),
            Self::DiskOutage => chassis.disk.outage = Some(DiskError::Failed),
            Self::DiskErrors => chassis.disk_error_percent = dice.scattered(1, 30),
            Self::FenceFails => chassis.fence = FenceOutcome::Failed,
            Self::ListenFails => {
                chassis.boards[board].cannot_listen = true;
                chassis.boards[anyone].cannot_listen = true;
                // Only a new leader listens.
                chassis.reset(board, Some(Duration::ZERO));
            }
            Self::BadBlock if chassis.volume.is_none() => {}
            Self::BadBlock => {
                let block = chassis.geometry.region.0 + dice.below(VolumeFormat::Pair.region_blocks() as u64);
                chassis.disk.unreadable.insert(block);
            }
            Self::BusNoise => {
                let kinds = [
                    (ReadError::Fails, 10),
                    (ReadError::Fails, 70),
                    (ReadError::FalseMedium, 10),
                    (ReadError::FlipsBit, 10),
                ];
                chassis.noise = dice.pick(&kinds).map(|(error, percent_max)| Noise {
                    error,
                    percent: dice.between(percent_max / 10, percent_max),
                    until: chassis.now + time,
                });
            }
            Self::BadReads => {
                let frequency = match dice.below(4) {
                    0 => Frequency::Percent(100),
                    1 => Frequency::Percent(dice.between(1, 99)),
                    2 => Frequency::AllButEach(dice.scattered(2, 200)),
                    _ => Frequency::Next(dice.scattered(1, 2_000)),
                };
                let fault = dice.pick(&BadRead::ALL).zip(Some(frequency));
                // A new driver comes with a boot.
                if !dice.one_in(3) {
                    chassis.reset(board, Some(Duration::ZERO));
                }
                chassis.trace(board, format_args!("reads with {fault:?}"));
                chassis.boards[board].driver.fault = fault;
            }
        }
    }
}
