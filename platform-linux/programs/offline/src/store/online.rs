//! Finishes the verification of a store whose leader keeps writing checkpoints.
//!
//! That leader reuses freed blocks faster than a [`Survey`] can read one checkpoint's tree. So this scan
//! continues from the newest checkpoint whenever a page is invalid. A page is corrupt only if that
//! checkpoint still links to it, because the leader cannot have reused it then. Leaves that were written
//! after this scan began are skipped, so that it ends under any load.
//!
//! A flaw outside the tree counts only if eight further quick passes all find it.

use std::collections::HashSet;

use ostrakon_core::BlockNo;
use ostrakon_core::store::tools::{Codec, Link, Root, Sheet};

use super::survey::{PASSES_MAX, Progress, child_ranges, find_checkpoint, has_valid_rows};
use super::{Flaw, FlawKind, Result, Scope, Source, Survey};
use crate::change::ChangeError;

/// The scan gives up if it must restart this often at the same key.
const RESTARTS_MAX: usize = 100;

/// The result of a verification.
pub enum Verified {
    /// All pages belong to one checkpoint, so a repair can be planned.
    Consistent(Box<Survey>),
    /// The pages belong to several checkpoints.
    Changing { pages: usize, flaws: Vec<Flaw> },
}

/// Checks every block of a store, whether or not a leader is running.
pub fn verify(source: &Source<'_>, progress: Progress<'_>) -> Result<Verified> {
    let survey = match Survey::scan_until_outdated(source, progress)? {
        Ok(survey) => return Ok(Verified::Consistent(Box::new(survey))),
        Err(outdated) => outdated,
    };

    let is_in_tree = |flaw: &Flaw| -> bool { matches!(flaw.kind, FlawKind::Rows(..) | FlawKind::Inner) };
    let mut flaws: Vec<Flaw> = survey
        .flaws
        .iter()
        .filter(|flaw| !is_in_tree(flaw))
        .cloned()
        .collect();
    // A block outside the tree may look wrong while it is being written, but not every time.
    for _ in 0..PASSES_MAX {
        if !flaws.is_empty() {
            let again = Survey::single_pass(source, Scope::Quick)?;
            flaws.retain(|flaw| again.flaws.contains(flaw));
        }
    }

    let mut scan: TreeScan<'_> = TreeScan {
        settled: survey.leaves.iter().map(|&(_, link)| link).collect(),
        pages: survey.used_pages,
        flaws,
        ..TreeScan::new(source, progress, 0)?
    };
    scan.run()?;
    Ok(Verified::Changing {
        pages: scan.pages.len(),
        flaws: scan.flaws,
    })
}

/// Finds a lost checkpoint record, or a corrupt page among those that `first_checkpoint` or a later one has written.
/// No other page is read.
pub(crate) fn find_corrupt_page(source: &Source<'_>, first_checkpoint: u64) -> Result<Option<BlockNo>> {
    // The evidence of a lost checkpoint can also come from one that is being written, but not twice.
    let found = find_checkpoint(source)?;
    if let Some((_, Some(lost))) = found
        && lost.content.is_none()
        && find_checkpoint(source)? == found
    {
        return Ok(Some(source.volume_block(lost.at)));
    }

    // List the leaves first, and read them together. Only if one is invalid must the tree be traversed again.
    let mut ignore_progress = |_, _| {};
    let mut scan = TreeScan::new(source, &mut ignore_progress, first_checkpoint)?;
    scan.unread_leaves = Some(Vec::new());
    scan.run()?;

    let leaves = scan.unread_leaves.take().unwrap_or_default();
    source.each_page(&leaves, |index, _| _ = scan.settled.insert(leaves[index]))?;
    if !leaves.iter().all(|link| scan.settled.contains(link)) {
        scan.resume_at.clear();
        scan.run()?;
    }
    Ok(scan.flaws.first().map(|flaw| flaw.block))
}

fn newest_checkpoint(source: &Source<'_>) -> Result<Root> {
    Ok(find_checkpoint(source)?.ok_or(ChangeError::Changed)?.0)
}

/// Whether a traversal has found a page that the leader may have reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Traversal {
    Complete,
    Interrupted,
}

struct TreeScan<'a> {
    source: &'a Source<'a>,
    progress: Progress<'a>,
    /// The newest checkpoint when this scan began.
    first_seq: u64,
    /// The pages of checkpoints before this one are skipped.
    oldest_seq: u64,
    /// While this is set, leaves are listed here instead of being read.
    unread_leaves: Option<Vec<Link>>,
    /// The leaves that the survey has verified, and the pages that are known to be corrupt.
    settled: HashSet<Link>,
    /// The pages that were invalid in an earlier traversal.
    suspects: HashSet<Link>,
    /// All keys below this one are verified.
    resume_at: Vec<u8>,
    /// The numbers of all pages visited.
    pages: HashSet<u32>,
    flaws: Vec<Flaw>,
}

impl<'a> TreeScan<'a> {
    fn new(source: &'a Source<'a>, progress: Progress<'a>, oldest_seq: u64) -> Result<Self> {
        Ok(Self {
            source,
            progress,
            first_seq: newest_checkpoint(source)?.name.seq,
            oldest_seq,
            unread_leaves: None,
            settled: HashSet::new(),
            suspects: HashSet::new(),
            resume_at: Vec::new(),
            pages: HashSet::new(),
            flaws: Vec::new(),
        })
    }

    fn run(&mut self) -> Result<()> {
        let mut restarts: usize = 0;
        while restarts < RESTARTS_MAX {
            let checkpoint = newest_checkpoint(self.source)?;
            let before = self.resume_at.clone();
            if self.visit(&checkpoint, checkpoint.tree, None, &[], None)? == Traversal::Complete {
                return Ok(());
            }
            restarts = if self.resume_at == before { restarts + 1 } else { 0 };
        }
        Err(ChangeError::Changed.into())
    }

    /// Checks the subtree that holds the keys `from..below`. `level` is `None` for the root page.
    fn visit(
        &mut self,
        checkpoint: &Root,
        link: Link,
        level: Option<u8>,
        from: &[u8],
        below: Option<&[u8]>,
    ) -> Result<Traversal> {
        // A link holds only the low bits of the number of the checkpoint that wrote its page. `seq_of`
        // returns the first number with these bits, from its second argument on. So a page that is older
        // than that argument gets a number beyond the newest checkpoint.
        let is_new = Codec::seq_of(link, self.first_seq + 1) <= checkpoint.name.seq;
        let is_done = below.is_some_and(|below| below <= &self.resume_at[..]);
        // A page is never older than its children, so an old page's whole subtree can be skipped.
        let is_old = Codec::seq_of(link, self.oldest_seq) > checkpoint.name.seq;
        if is_done || is_old || self.settled.contains(&link) || (level == Some(0) && is_new) {
            return Ok(Traversal::Complete);
        } else if let (Some(0), Some(unread)) = (level, &mut self.unread_leaves) {
            unread.push(link);
            return Ok(Traversal::Complete);
        }

        self.pages.insert(link.place);
        (self.progress)(
            self.pages.len().min(checkpoint.used as usize) as u64,
            checkpoint.used.into(),
        );

        let fits = |page: &Sheet| -> bool {
            level.is_none_or(|level| level == page.level()) && has_valid_rows(page)
        };
        match self.source.page(link)?.filter(fits) {
            Some(page) if page.level() == 0 => {}
            Some(page) => {
                for (child, (from, below)) in child_ranges(&page, from, below) {
                    if self.visit(checkpoint, child, Some(page.level() - 1), from, below)?
                        == Traversal::Interrupted
                    {
                        return Ok(Traversal::Interrupted);
                    }
                }
            }
            // The leader may have reused this page. It is corrupt only if the next traversal reaches it too.
            None if self.suspects.insert(link) => {
                self.resume_at = from.max(&self.resume_at).to_vec();
                return Ok(Traversal::Interrupted);
            }
            None => {
                self.settled.insert(link);
                self.flaws.push(Flaw {
                    block: self.source.volume_block(self.source.codec.page_block(link.place)),
                    // In a tree of one page, the root page is a leaf.
                    kind: if level == Some(0) || checkpoint.used == 1 {
                        FlawKind::Rows(from.to_vec(), below.map(<[u8]>::to_vec))
                    } else {
                        FlawKind::Inner
                    },
                    version: link.birth.into(),
                });
            }
        }
        Ok(Traversal::Complete)
    }
}
