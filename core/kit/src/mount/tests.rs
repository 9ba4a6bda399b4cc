//! Core sees a clock failure only at its next turn, so the kit holds back the output of the current one.

use core::cell::Cell;

use ostrakon_core::{DiskError, FenceParam};

use super::*;
use crate::{BlockingDisk, CounterClock, Driver};

/// A driver, board and network that only counts the messages that it is given.
#[derive(Default)]
struct Hardware {
    messages: u32,
}

impl Driver for Hardware {
    fn sector_bytes(&self) -> u32 {
        512
    }
    fn sectors(&self) -> u64 {
        1 << 20
    }
    fn read(&mut self, _: u64, _: &mut [u8], _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
    fn write(&mut self, _: u64, _: &[u8], _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
    fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}

impl Board for Hardware {
    fn fence_param(&self) -> FenceParam {
        FenceParam([1; _])
    }
    fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> {
        None
    }
    fn follow(&mut self, _: Instant, _: Leadership) -> Option<Remains> {
        None
    }
}

impl Network for Hardware {
    fn restart(&mut self, _: u64) {}
    fn request(&mut self, _: NetRequest) -> Result<(), Closed> {
        Ok(())
    }
    fn message_buffer(&mut self) -> &mut [u8] {
        &mut []
    }
    fn send(&mut self, _: ConnId, _: usize) -> Result<(), Closed> {
        self.messages += 1;
        Ok(())
    }
    fn has_room(&mut self, _: ConnId) -> bool {
        true
    }
    fn flush(&mut self, _: Instant) -> Option<Instant> {
        None
    }
    fn receive(&mut self, _: Instant, _: &mut impl NetSink) {}
}

#[test]
fn no_message_or_disk_request_is_issued_after_clock_failure() {
    for has_failed in [false, true] {
        let counter = Cell::new(1);
        let clock = CounterClock::new(|| counter.get(), 16, 4_096).unwrap();
        let mut buffer = [0; 4_096];
        let disk = BlockingDisk::new(Hardware::default(), &mut buffer).unwrap();
        let mut kit = Kit::new(clock, disk, Hardware::default(), Hardware::default());
        let mut platform = KitPlatform {
            kit: &mut kit,
            rid: Rid::new(1).unwrap(),
        };

        counter.set(if has_failed { 0 } else { 2 });
        platform.disk(DiskRequest::Flush {
            id: IoId(1),
            limit: Duration::from_secs(4),
        });
        platform.send(ConnId::CLIENT, 0).unwrap();

        assert_eq!(platform.disk_buffer().is_some(), has_failed);
        assert_eq!(kit.network.messages, u32::from(!has_failed));
    }
}
