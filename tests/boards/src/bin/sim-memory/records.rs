//! The settings as the application sees them: what was saved, and what a load may therefore return.

/// What has happened to the settings on the chip.
#[derive(Clone, Copy, Default)]
pub(crate) struct Faults {
    pub(crate) stray_writes: u64,
    /// Leaderships that have ended, and saves that have failed.
    pub(crate) interruptions: u64,
}

/// What a load can rely on when it begins.
#[derive(Clone, Copy, Default)]
pub(crate) struct Floor {
    acknowledged: Option<usize>,
    /// The newest record that was acknowledged or loaded.
    visible: Option<usize>,
    /// As of the start of the last acknowledged save.
    faults: Faults,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    /// It has led during the whole load.
    Leader,
    Standby,
}

#[derive(Default)]
pub(crate) struct Records {
    /// Every record that a board has tried to save. Each begins with its index.
    attempts: Vec<Vec<u8>>,
    pub(crate) floor: Floor,
    pub(crate) faults: Faults,
}

impl Records {
    /// Returns a new record and its index.
    pub(crate) fn next(&mut self, length: usize) -> (usize, Vec<u8>) {
        let index = self.attempts.len();
        let mut record = vec![index as u8; length];
        record[..size_of::<usize>()].copy_from_slice(&index.to_le_bytes());
        self.attempts.push(record.clone());
        (index, record)
    }

    pub(crate) fn acknowledge(&mut self, index: usize, faults_before: Faults) {
        self.floor = Floor {
            acknowledged: Some(index),
            visible: self.floor.visible.max(Some(index)),
            faults: faults_before,
        };
    }

    /// A load returns a whole record, and never one that is older than an acknowledged save. Only a stray write
    /// may take back an unacknowledged one.
    pub(crate) fn check_loaded(&mut self, floor: Floor, loaded: Option<&[u8]>) {
        let found = loaded.map(|bytes| usize::from_le_bytes(*bytes.first_chunk().unwrap()));
        assert!(
            loaded == found.map(|index| &*self.attempts[index]),
            "a torn record"
        );
        if found < floor.visible {
            assert!(
                found >= floor.acknowledged && self.faults.stray_writes > floor.faults.stray_writes,
                "loaded record {found:?} after {:?}",
                floor.visible
            );
            self.floor.visible = self.floor.acknowledged;
        }
        self.floor.visible = self.floor.visible.max(found);
    }

    /// One stray write can fail a standby's loads until the repair. The loss of the record takes a second fault.
    /// Returns whether an acknowledged record is newly lost.
    pub(crate) fn check_corruption(&mut self, floor: Floor, reader: Reader) -> bool {
        let strays = self.faults.stray_writes - floor.faults.stray_writes;
        assert!(strays > 0, "the settings are corrupt without a stray write");
        if reader == Reader::Standby {
            return false;
        }
        assert!(
            strays > 1 || self.faults.interruptions > floor.faults.interruptions,
            "one stray write has destroyed the settings"
        );
        self.floor.visible = None;
        self.floor.acknowledged.take().is_some()
    }
}
