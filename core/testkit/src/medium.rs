//! The faults of the card and the FRAM, and their replacement.

use ostrakon_kit::BlockNo;
use ostrakon_kit::bounds::BLOCK_BYTES;
use ostrakon_kit::volume::Slot;

use crate::{BadBlock, MediumFault, Pair};

/// Faults of the *medium*, which is both the card and the FRAM. Each applies to further requests.
impl Pair {
    /// Fails the medium for both boards.
    pub fn fail_medium(&mut self, fault: MediumFault) {
        self.set_medium_fault(&format!("MEDIUM: {fault:?}"), Some(fault));
    }

    /// Ends [`fail_medium`](Self::fail_medium). The medium has kept its content.
    pub fn restore_medium(&mut self) {
        self.set_medium_fault("MEDIUM RESTORED", None);
    }

    /// Replaces the medium with a blank one under power, and ends [`fail_medium`](Self::fail_medium). Requests
    /// fail during the 100 ms that this takes.
    pub fn fit_blank_medium(&mut self) {
        self.set_medium_fault("BLANK MEDIUM FITTED", None);
        self.world.borrow_mut().fit_blank_medium();
    }

    /// Like [`fit_blank_medium`](Self::fit_blank_medium), but the new card begins with this image.
    ///
    /// # Panics
    /// If the image is larger than the card.
    #[track_caller]
    pub fn fit_card(&mut self, image: &[u8]) {
        self.set_medium_fault("USED CARD FITTED", None);
        self.world.borrow_mut().fit_blank_medium();
        self.load_card(image);
    }

    /// Damages one of the card's blocks of 4,096 bytes. A replaced card has no bad blocks.
    ///
    /// # Panics
    /// If the card has no such block.
    #[track_caller]
    pub fn damage_block(&mut self, BlockNo(block): BlockNo, damage: BadBlock) {
        let world = &mut *self.world.borrow_mut();
        let blocks = world.card.bytes.len().div_ceil(BLOCK_BYTES);
        assert!(
            block < blocks as u64,
            "there is no block {block}, expected a number below {blocks}"
        );

        let text = format!("BLOCK {block}: {damage:?}");
        world.timeline.push(world.now, None, text);
        world.card.bad_blocks.insert(block as usize, damage);
    }

    /// Fails this board's requests, also after a reset. Its peer still reaches the medium.
    pub fn fail_disk(&mut self, slot: Slot) {
        self.inject(slot, "DISK FAILS", |world, slot| {
            world.board(slot).disk_fault = Some(MediumFault::Fails);
        });
    }

    /// Like [`fail_disk`](Self::fail_disk), in another way.
    pub fn fail_disk_with(&mut self, slot: Slot, fault: MediumFault) {
        self.inject(slot, &format!("DISK: {fault:?}"), |world, slot| {
            world.board(slot).disk_fault = Some(fault);
        });
    }

    /// Ends [`fail_disk`](Self::fail_disk) and [`fail_disk_with`](Self::fail_disk_with).
    pub fn restore_disk(&mut self, slot: Slot) {
        self.inject(slot, "DISK RESTORED", |world, slot| {
            world.board(slot).disk_fault = None
        });
    }

    fn set_medium_fault(&mut self, text: &str, fault: Option<MediumFault>) {
        let world = &mut *self.world.borrow_mut();
        world.timeline.push(world.now, None, text.to_owned());
        world.medium_fault = fault;
    }
}
