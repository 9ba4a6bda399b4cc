//! One board of the test kit, as the kit's `Board`. It records what the kit reports.

use std::cell::{RefCell, RefMut};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use ostrakon_core::{
    Ballot, DiskError, Duration, Event, Fault, FenceOutcome, FenceParam, FenceRequest, GaveUp, Instant,
    Leadership, PeerSignal, Remains,
};
use ostrakon_kit::Board;
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::embedded_hal::digital::OutputPin;
use ostrakon_testkit::hardware::sleep_async;

use crate::chassis::Chassis;

/// One board's drivers.
#[derive(Clone)]
pub(crate) struct Hardware {
    pub(crate) devices: ostrakon_testkit::Hardware,
    pub(crate) chassis: Rc<RefCell<Chassis>>,
    pub(crate) board: usize,
}

impl Hardware {
    pub(crate) fn chassis(&self) -> RefMut<'_, Chassis> {
        self.chassis.borrow_mut()
    }

    /// Sleeps for at most `time`. Returns whether an interrupt has ended the sleep.
    pub(crate) async fn wait_for_interrupt(&self, time: Duration) -> bool {
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        self.chassis().boards[self.board].waker = Some(waker);

        let mut timer = pin!(sleep_async(time));
        poll_fn(|context| {
            if self.chassis().boards[self.board].waker.is_none() {
                return Poll::Ready(());
            }
            timer.as_mut().poll(context)
        })
        .await;
        self.chassis().boards[self.board].waker.take().is_none()
    }
}

impl Board for Hardware {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.devices.random.fill(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        let mut param = FenceParam::default();
        param.0[..self.chassis().setup.fence_param_bytes].fill(b'A' + self.board as u8);
        param
    }

    fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> {
        if self.chassis().refuses_fences {
            self.chassis().boards[self.board].had_fence_refused = true;
            return Some(FenceOutcome::Failed);
        }

        // A board that is off keeps the boot time that the search has given it.
        if self.devices.is_peer_up() {
            let Ok(()) = self.devices.reset.set_low();
            self.devices.delay.delay_us(1);
            let Ok(()) = self.devices.reset.set_high();
        }
        Some(self.chassis().setup.fence)
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        let leads = matches!(leadership, Leadership::Lead { .. });
        self.devices.output.set(leads);

        let chassis = &mut self.chassis();
        chassis.counts.leaderships += u64::from(leads && !chassis.boards[self.board].leads);
        chassis.records.faults.interruptions += u64::from(!leads && chassis.boards[self.board].leads);
        chassis.boards[self.board].leads = leads;
        Some(Remains::Nothing)
    }

    fn peer_signal(&mut self) -> Option<PeerSignal> {
        if !self.chassis().setup.has_signal {
            return None;
        }
        Some(if self.devices.is_peer_up() {
            PeerSignal::Alive
        } else {
            PeerSignal::Down
        })
    }

    fn hear(&mut self, leader: Option<Ballot>) {
        self.chassis().boards[self.board].follows = leader.is_some();
    }

    fn tell(&mut self, event: &Event) {
        let chassis = &mut self.chassis();
        match event {
            Event::Elected(_) => {
                chassis.counts.elections += 1;
                chassis.last_winner = self.board;
            }
            Event::GaveUp {
                why: GaveUp::ServerReached,
                ..
            } => chassis.counts.withdrawals += 1,
            Event::Fault(Fault::DiskSwapped) => chassis.counts.swaps += 1,
            Event::Fault(Fault::WriteProtected) => chassis.boards[self.board].has_seen_protection = true,
            Event::Fault(Fault::Repaired(_)) => chassis.counts.repairs += 1,
            Event::Fault(Fault::LogFull) => chassis.counts.log_overflows += 1,
            Event::Fault(Fault::Disk {
                write: true,
                error: DiskError::Failed,
                ..
            }) => {
                assert!(
                    chassis.boards[self.board].had_bus_error,
                    "a block does not fit its frame"
                );
            }
            Event::Fault(Fault::Disk {
                error: DiskError::Medium,
                ..
            }) => {
                assert!(
                    !chassis.boards[self.board].was_last_read_dead,
                    "a dead bus counts as a bad block"
                );
            }
            _ => {}
        }
    }
}
