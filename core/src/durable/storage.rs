//! Loads and commits the image, one block at a time.
//!
//! - A commit writes one copy completely, and then the other. So a crash leaves one of them intact, and
//!   losing either later loses nothing that was acknowledged.
//! - A load ends with a commit, because it may have found an image that only one copy has.
//! - The labels are written after the first commit. From then on, the area never counts as blank.
//! - The newest intact copy decides the state's version, because an upgrade rewrites the labels last.

use super::blocks::{self, Commit, Content, FIRST_WRITE, LABELS, PAYLOAD_BYTES, position};
use super::image::Image;
use super::spec::RawLabel;
use super::{Label, Problem, Spec};
use crate::bounds::BLOCK_BYTES;
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::event::Fault;
use crate::platform::time::Instant;
use crate::server::stream::{Action, Site, Transfer};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    ReadLabel {
        copy: usize,
    },
    /// Reads the first image block of a copy.
    IdQuery {
        copy: usize,
    },
    Load {
        index: usize,
    },
    /// The image awaits its first commit.
    Loaded,
    /// There is no intact copy. Checks that the area is blank.
    Scan(u64),
    Write {
        copy: usize,
        index: usize,
    },
    WriteLabel {
        copy: usize,
    },
    /// The image is durable.
    Idle,
}

/// Where a loaded image comes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    BlankArea,
    Copy {
        label: RawLabel,
        /// An import wrote it, and no leader has committed since.
        is_imported: bool,
    },
}

/// The disk state of one attempt to serve.
#[derive(Clone, Debug)]
pub(super) struct Storage {
    pub(super) site: Site,
    /// No I/O begins before this time.
    pub(super) starts_at: Option<Instant>,
    /// A failed write may still land, so it must end the leadership.
    pub(super) fault: Option<Fault>,
    step: Step,
    is_outstanding: bool,
    has_label: [bool; LABELS.len()],
    /// Some block of this application was found.
    was_used: bool,
    /// The owner block is another volume's, so this one was formatted over it, and may discard its state.
    was_reformatted: bool,
    /// The copies that have a later version than the loading application.
    is_newer: [bool; 2],
    /// The copies that have not been tried yet.
    candidates: [Option<Commit>; 2],
    /// The copy that is loaded, and therefore written last.
    pub(super) source: usize,
    pub(super) commit: Commit,
}

impl Storage {
    pub(super) fn new(site: Site, starts_at: Instant) -> Self {
        Self {
            site,
            starts_at: Some(starts_at),
            fault: None,
            step: Step::ReadLabel { copy: 0 },
            is_outstanding: false,
            has_label: [false; _],
            was_used: false,
            was_reformatted: false,
            is_newer: [false; 2],
            candidates: [None; 2],
            source: 0,
            commit: Commit::default(),
        }
    }

    pub(super) const fn is_loaded(&self) -> bool {
        matches!(
            self.step,
            Step::Write { .. } | Step::WriteLabel { .. } | Step::Idle
        )
    }

    pub(super) fn is_idle(&self) -> bool {
        self.step == Step::Idle
    }

    /// The image must not change until this is idle again.
    pub(super) fn begin_commit(&mut self, image: &Image<'_>) {
        self.commit = Commit {
            length: (*image.length as u32).into(),
            sequence: self.commit.sequence.get().saturating_add(1).into(),
            term: self.site.term.0.into(),
        };
        self.step = Step::Write {
            copy: 1 - self.source,
            index: 1,
        };
    }

    pub(super) const fn transfer(&self) -> Option<Transfer> {
        let (action, first) = match self.step {
            Step::ReadLabel { copy } => (Action::Read, LABELS[copy]),
            Step::IdQuery { copy } => (Action::Read, position(copy, 1)),
            Step::Load { index } => (Action::Read, position(self.source, index)),
            Step::Scan(at) => (Action::Read, at),
            Step::Write { copy, index } => (Action::WriteDurably, position(copy, index)),
            Step::WriteLabel { copy } => (Action::WriteDurably, LABELS[copy]),
            Step::Loaded | Step::Idle => return None,
        };
        Some(Transfer {
            tag: 0,
            action,
            first,
            count: 1,
        })
    }

    /// The part of the image in the block with this index.
    fn span(&self, index: usize) -> core::ops::Range<usize> {
        // The blocks of a copy are numbered from 1.
        (index - 1) * PAYLOAD_BYTES..(index * PAYLOAD_BYTES).min(self.commit.length.get() as usize)
    }

    pub(super) fn poll_disk(
        &mut self,
        spec: &Spec,
        image: &Image<'_>,
        buffer: &mut [u8],
    ) -> Option<Transfer> {
        if self.is_outstanding || self.starts_at.is_some() || self.fault.is_some() {
            return None;
        }
        let transfer = self.transfer()?;
        self.is_outstanding = true;

        let view = image.view();
        let part = match self.step {
            Step::Write { index, .. } => Some((
                blocks::format_of(view),
                self.commit,
                &view.bytes[self.span(index)],
            )),
            Step::WriteLabel { .. } => None,
            _ => return Some(transfer),
        };
        blocks::encode(
            &mut buffer[..BLOCK_BYTES],
            &self.site,
            transfer.first,
            spec.label,
            part,
        );
        Some(transfer)
    }

    /// Returns the image's origin when it is loaded. The caller must then begin a commit. An error ends this
    /// attempt.
    pub(super) fn handle_disk(
        &mut self,
        spec: &Spec,
        image: &mut Image<'_>,
        outcome: DiskOutcome<'_>,
    ) -> Result<Option<Origin>, Problem> {
        let (Some(transfer), true) = (self.transfer(), core::mem::take(&mut self.is_outstanding)) else {
            return Ok(None);
        };

        let first = Transfer::locate(self.site.first, transfer.first);
        let write = transfer.action != Action::Read;
        match (outcome, write) {
            (DiskOutcome::Done, true) => self.handle_write(image),
            (DiskOutcome::Read(block), false) => {
                let content: Content<'_> = blocks::decode(block, first, self.site.volume, self.site.checksum);
                return self.handle_read(Some(spec), image, &content);
            }
            (DiskOutcome::Failed(DiskError::Medium), false) => {
                return self.handle_read(Some(spec), image, &Content::Corrupt);
            }
            (DiskOutcome::Failed(error), _) => self.fault = Some(Fault::Disk { first, write, error }),
            _ => {
                self.fault = Some(Fault::Disk {
                    first,
                    write,
                    error: DiskError::Failed,
                });
            }
        }
        Ok(None)
    }

    fn handle_write(&mut self, image: &Image<'_>) {
        if let Step::WriteLabel { copy } = self.step {
            self.has_label[copy] = true;
        }
        self.step = match self.step {
            Step::Write { copy, index } if self.span(index).end < *image.length => Step::Write {
                copy,
                index: index + 1,
            },
            Step::Write { copy, .. } if copy != self.source => Step::Write {
                copy: self.source,
                index: 1,
            },
            _ => (0..LABELS.len())
                .find(|&copy| !self.has_label[copy])
                .map_or(Step::Idle, |copy| Step::WriteLabel { copy }),
        };
    }

    /// Without a `spec`, this loads any application's image, and does not scan an area that has none.
    pub(super) fn handle_read(
        &mut self,
        spec: Option<&Spec>,
        image: &mut Image<'_>,
        content: &Content<'_>,
    ) -> Result<Option<Origin>, Problem> {
        let intact = match *content {
            Content::Intact(label, commit, payload)
                if spec.is_none_or(|spec| spec.label.has_same_name(&label)) =>
            {
                Some((label, commit, payload))
            }
            Content::Intact(..) | Content::NewerFormat => return Err(Problem::OtherApplication),
            Content::Store => return Err(Problem::Occupied),
            Content::Blank | Content::OtherVolume | Content::Corrupt | Content::Unknown => None,
        };
        self.was_used |= intact.is_some();

        let labels = spec
            .zip(intact)
            .map(|(spec, (found, ..))| (spec.label(), Label(found)));
        match (self.step, intact) {
            (Step::ReadLabel { copy }, _) => {
                self.has_label[copy] = labels.is_some_and(|(own, found)| own == found);
                self.was_reformatted |=
                    LABELS[copy] == Transfer::OWNER && matches!(content, Content::OtherVolume);
                self.step = if copy + 1 < LABELS.len() {
                    Step::ReadLabel { copy: copy + 1 }
                } else {
                    Step::IdQuery { copy: 0 }
                };
            }
            (Step::IdQuery { copy }, _) => {
                self.candidates[copy] = intact.map(|(_, commit, _)| commit);
                self.is_newer[copy] = labels.is_some_and(|(own, found)| own.precedes(&found));
                match copy {
                    0 => self.step = Step::IdQuery { copy: 1 },
                    _ => self.load_newest(image)?,
                }
            }
            (Step::Load { index }, Some((label, commit, payload))) if commit == self.commit => {
                let part = &mut image.memory[self.span(index)];
                part.copy_from_slice(&payload[..part.len()]);
                self.step = Step::Load { index: index + 1 };
                if self.span(index).end == *image.length {
                    self.step = Step::Loaded;
                    // Every leader's term is above 0, so only an import writes this one.
                    let is_imported = commit.term.get() == 0;
                    return Ok(Some(Origin::Copy { label, is_imported }));
                }
            }
            (Step::Scan(at), _) => return self.scan(spec, at, content),
            // A block of this copy is damaged or from another commit, so try the other copy.
            _ => self.load_newest(image)?,
        }
        Ok(None)
    }

    fn load_newest(&mut self, image: &mut Image<'_>) -> Result<(), Problem> {
        let [first, second] = self.candidates.map(|commit| Some(commit?.sequence.get()));
        self.source = usize::from(second > first);
        self.step = match self.candidates[self.source].take() {
            Some(commit) if commit.length.get() as usize > image.memory.len() => {
                return Err(if self.is_newer[self.source] {
                    Problem::OtherApplication
                } else {
                    Problem::LimitsTooSmall
                });
            }
            Some(commit) => {
                self.commit = commit;
                *image.length = commit.length.get() as usize;
                Step::Load { index: 1 }
            }
            None if self.was_used => return Err(Problem::Corrupt),
            None => Step::Scan(0),
        };
        Ok(())
    }

    fn scan(
        &mut self,
        spec: Option<&Spec>,
        at: u64,
        content: &Content<'_>,
    ) -> Result<Option<Origin>, Problem> {
        if spec.is_some() {
            match content {
                Content::Blank => {}
                Content::OtherVolume if self.was_reformatted => {}
                // A crash may have torn the very first write to a blank area.
                Content::Corrupt | Content::Unknown if at == FIRST_WRITE => {}
                Content::Unknown | Content::OtherVolume => return Err(Problem::Occupied),
                _ => return Err(Problem::Corrupt),
            }
        }

        if spec.is_some_and(|spec| at + 1 < spec.disk_blocks(self.site.clients)) {
            self.step = Step::Scan(at + 1);
            return Ok(None);
        }
        self.step = Step::Loaded;
        Ok(Some(Origin::BlankArea))
    }
}
