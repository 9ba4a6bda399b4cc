//! Writes a bbolt file sequentially from sorted keys, bottom-up, with one node per tree level in memory.
//!
//! The meta pages come first, but point to the root, which comes last. So the caller makes two passes, of
//! which the first only computes the `Meta`.

use std::io::{self, Write};

use super::{BRANCH, BUCKET, FREE_LIST, LEAF, META, Meta, UNIT_BYTES};

const PAGE_BYTES: usize = 4096;

/// bbolt panics when it deletes below a branch with one child. So a full branch moves its last child to
/// the next branch, and must itself still have two.
const CHILDREN_TO_SPLIT_MIN: usize = 3;

pub(in crate::snapshot) struct Writer<W> {
    out: W,
    pages: u64,
    /// The unfinished node at each level of the current bucket, from the leaf up.
    levels: Vec<Node>,
    /// The buckets that are complete, and the pages of their roots.
    buckets: Vec<(&'static [u8], u64)>,
}

/// The keys with their values. In a branch, the value is the number of the child's page.
#[derive(Default)]
struct Node {
    /// Each key, followed by its value.
    bytes: Vec<u8>,
    /// The lengths of each key and value.
    lengths: Vec<(usize, usize)>,
}

impl Node {
    fn fits(&self, key: &[u8], value: &[u8]) -> bool {
        let used = self.lengths.len() * UNIT_BYTES + self.bytes.len();
        // One of the two extra units is the page header, and the other is the new entry's element.
        2 * UNIT_BYTES + used + key.len() + value.len() <= PAGE_BYTES
    }

    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.lengths.push((key.len(), value.len()));
    }

    /// Moves the last entry to a node of its own.
    fn split_off_last(&mut self) -> Self {
        let lengths: Vec<_> = self.lengths.pop().into_iter().collect();
        let last_bytes: usize = lengths.iter().map(|(key, value)| key + value).sum();
        let bytes = self.bytes.split_off(self.bytes.len() - last_bytes);
        Self { bytes, lengths }
    }

    fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.bytes[..];
        self.lengths.iter().map(move |&(key_bytes, value_bytes)| {
            let entry;
            (entry, rest) = rest.split_at(key_bytes + value_bytes);
            entry.split_at(key_bytes)
        })
    }

    fn encode(&self, kind: u16, flags: u32) -> Vec<u8> {
        let count = self.lengths.len();
        let mut elements = Vec::with_capacity(count * UNIT_BYTES + self.bytes.len());
        let mut data = Vec::<u8>::with_capacity(self.bytes.len());

        for (index, (key, value)) in self.entries().enumerate() {
            // A key's position is relative to its element.
            let position = (count - index) * UNIT_BYTES + data.len();
            let [position, key_bytes, value_bytes] = [position, key.len(), value.len()].map(|n| n as u32);
            data.extend(key);
            if kind == BRANCH {
                elements.extend([position, key_bytes].map(u32::to_le_bytes).as_flattened());
                elements.extend(value);
            } else {
                elements.extend(
                    [flags, position, key_bytes, value_bytes]
                        .map(u32::to_le_bytes)
                        .as_flattened(),
                );
                data.extend(value);
            }
        }

        elements.append(&mut data);
        elements
    }
}

impl<W: Write> Writer<W> {
    /// `meta` is the first pass's result from [`finish`](Self::finish). In that pass it is arbitrary.
    pub(in crate::snapshot) fn begin(out: W, meta: Meta) -> io::Result<Self> {
        let mut writer = Self {
            out,
            pages: 0,
            levels: vec![Node::default()],
            buckets: Vec::new(),
        };

        // A bbolt file starts with two meta pages and the free list.
        for transaction in [0, 1] {
            writer.write(META, 0, &Meta { transaction, ..meta }.encode())?;
        }
        writer.write(FREE_LIST, 0, &[])?;
        Ok(writer)
    }

    /// Adds a key to the current bucket. Keys must be strictly ascending.
    pub(in crate::snapshot) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.add(0, key, value)
    }

    /// Finishes the current bucket, and gives it this name.
    pub(in crate::snapshot) fn end_bucket(&mut self, name: &'static [u8]) -> io::Result<()> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.close(level)?;
            level += 1;
        }

        let root = std::mem::replace(&mut self.levels, vec![Node::default()]).swap_remove(level);
        let page = self.write_node(&root, level)?;
        self.buckets.push((name, page));
        Ok(())
    }

    pub(in crate::snapshot) fn finish(mut self) -> io::Result<Meta> {
        self.buckets.sort_unstable();
        let mut names = Node::default();
        for &(name, root) in &self.buckets {
            // A bucket's value is its root page, and a sequence number that stays 0.
            names.push(name, [root, 0].map(u64::to_le_bytes).as_flattened());
        }

        let root = self.write(LEAF, names.lengths.len(), &names.encode(LEAF, BUCKET))?;
        Ok(Meta {
            page_bytes: PAGE_BYTES as u32,
            root,
            pages: self.pages,
            transaction: 1,
        })
    }

    fn add(&mut self, level: usize, key: &[u8], value: &[u8]) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Node::default());
        }
        let node = &mut self.levels[level];
        let is_leaf = level == 0;
        let fewest = if is_leaf { 1 } else { CHILDREN_TO_SPLIT_MIN };
        if node.lengths.len() >= fewest && !node.fits(key, value) {
            let carried = if is_leaf {
                None
            } else {
                Some(node.split_off_last())
            };
            self.close(level)?;
            if let Some(carried) = carried {
                self.levels[level] = carried;
            }
        }

        self.levels[level].push(key, value);
        Ok(())
    }

    /// Writes a level's unfinished node, which must not be empty, and adds it to its parent.
    fn close(&mut self, level: usize) -> io::Result<()> {
        let mut node = std::mem::take(&mut self.levels[level]);
        let page = self.write_node(&node, level)?;
        // The parent's entry is this node's first key, with the number of its page.
        self.add(level + 1, &node.bytes[..node.lengths[0].0], &page.to_le_bytes())?;

        // Its buffers serve the next node.
        node.bytes.clear();
        node.lengths.clear();
        self.levels[level] = node;
        Ok(())
    }

    fn write_node(&mut self, node: &Node, level: usize) -> io::Result<u64> {
        let kind = if level == 0 { LEAF } else { BRANCH };
        self.write(kind, node.lengths.len(), &node.encode(kind, 0))
    }

    /// Returns the number of the first page.
    fn write(&mut self, kind: u16, count: usize, body: &[u8]) -> io::Result<u64> {
        let first = self.pages;
        let pages = (UNIT_BYTES + body.len()).div_ceil(PAGE_BYTES);
        let mut bytes = Vec::with_capacity(pages * PAGE_BYTES);
        // The header has the page's number, its kind, and the counts of elements and of further pages.
        bytes.extend(first.to_le_bytes());
        bytes.extend([kind, count as u16].map(u16::to_le_bytes).as_flattened());
        bytes.extend((pages as u32 - 1).to_le_bytes());
        bytes.extend_from_slice(body);
        bytes.extend_from_slice(&[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes.len()]);

        self.pages += pages as u64;
        self.out.write_all(&bytes).map(|()| first)
    }
}
