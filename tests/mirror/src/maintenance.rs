//! Episodes with the real offline upgrade, repair and growth. None of them may lose an acknowledged write.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::tools::Origin;
use ostrakon_linux::disk::Access;
use ostrakon_linux::offline::Volume;
use ostrakon_mirror::blocks::{LABELS, identify};
use ostrakon_mirror::rules::Standing;
use ostrakon_offline::StoreHead;
use ostrakon_offline::in_process::{self, Failure};
use ostrakon_simulator::store::growth::GROWN_BLOCKS_MAX;

use crate::growth::STEP_BLOCKS;
use crate::images::Images;
use crate::run::RECOVERY_TIME;
use crate::volume;
use crate::world::{MS, SECOND, World, trace};

fn store_format(replica: &Path) -> Option<u32> {
    let volume = Volume::open(replica, Access::Read).ok()?;
    Some(StoreHead::read(&volume)?.layout()?.version())
}

impl World {
    pub(crate) fn maintain(&mut self, mut host: usize) {
        for _ in 0..self.dice.between(1, 3) {
            // The voters stop in the middle of a fault, an election or a resync.
            let fault = self.draw_fault();
            let time = self.dice.scattered(MS, 2 * SECOND);
            self.inject_transient(fault);
            self.run_for(time);
            if self.dice.one_in(2) {
                self.upgrade(host);
            } else {
                self.repair_and_grow(host);
            }
            for host in 0..2 {
                self.enable(host);
            }
            self.expect_healthy();
            host = self.dice.below(2) as usize;
        }
    }

    /// The operator tries both hosts. Only a replica that is not standalone may be refused.
    fn upgrade(&mut self, first: usize) {
        self.stop_all();
        for host in [first, 1 - first] {
            let outcome = self.with_images(host, true, |world, images| {
                let before = store_format(&images.replica);
                world
                    .complete(|limit| in_process::upgrade_replica(&images.witness, &images.replica, limit))?;
                Ok(store_format(&images.replica) > before)
            });
            trace!(self, "UPGRADE on host {host}: {outcome:?}");
            match outcome {
                Ok(has_changed) => self.stats.upgrades += u64::from(has_changed),
                Err(Failure::Reported(why))
                    if why.contains("not known to be the only")
                        && self.header(host).standing != Standing::Alone => {}
                Err(failure) => {
                    self.report_violation(format!("the upgrade on host {host} fails: {failure:?}"));
                }
            }
        }
    }

    /// These commands need an ordinary volume, so they run between `mirror undo` and `mirror convert`.
    fn repair_and_grow(&mut self, host: usize) {
        self.expect("the end of all faults", RECOVERY_TIME, |world| {
            !world.has_faults()
        });
        self.expect_healthy();
        self.disable(1 - host);
        self.expect("a standalone host", RECOVERY_TIME, |world| {
            world.header(host).standing == Standing::Alone
        });
        let time = self.dice.scattered(MS, SECOND);
        self.run_for(time);
        self.stop_all();
        if self.violation.is_some() {
            return;
        }
        let outcome = self.with_images(host, true, |world, images| world.rebuild(host, images));
        trace!(
            self,
            "REPAIR AND GROWTH on host {host}: {outcome:?}, {:?}", self.state.geometry
        );
        let labels = LABELS.map(|at| &self.hosts[host].replica.block(at.0)[..]);
        match (outcome, identify(labels, self.codec.checksum)) {
            (Ok(()), Some((identity, _))) => self.codec.identity = identity,
            (outcome, _) => {
                self.report_violation(format!("the maintenance on host {host} fails: {outcome:?}"));
            }
        }
        self.hosts[1 - host].replica = volume::blank();
    }

    fn rebuild(&mut self, host: usize, images: &Images) -> Result<(), Failure> {
        in_process::undo(&images.witness, &images.replica)?;
        let blocks = self.state.geometry.reserved_blocks + STEP_BLOCKS;
        let grows = blocks <= GROWN_BLOCKS_MAX && self.dice.one_in(2);
        if !grows || self.dice.one_in(2) {
            self.corrupt_maps(host, images);
            let has_repaired = self.complete(|limit| in_process::repair(&images.replica, limit))?;
            self.stats.repairs += u64::from(has_repaired);
        }
        if grows {
            let device_blocks = self.state.geometry.reserved.0 + blocks;
            self.complete(|limit| in_process::grow(&images.replica, device_blocks, limit))?;
            self.stats.growths += 1;
        }
        in_process::convert(&images.witness, &images.replica)?;
        self.state = *Volume::open(&images.replica, Access::Read)
            .map_err(|error| Failure::Reported(error.to_string()))?
            .state();
        Ok(())
    }

    /// No leader can open the store then, but a repair loses no key.
    fn corrupt_maps(&self, host: usize, images: &Images) {
        let is_map = |at: &u64| {
            matches!(
                Origin::of(self.hosts[host].replica.block(*at)),
                Some(Origin::Map(_))
            )
        };
        let file = (File::options().write(true).open(&images.replica)).expect("the image exists");
        for at in self.store_blocks().filter(is_map) {
            (file.write_all_at(&[0x5a; BLOCK_BYTES], at * BLOCK_BYTES as u64))
                .expect("the block is allocated");
        }
    }
}
