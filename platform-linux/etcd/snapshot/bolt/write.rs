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
struct Node(Vec<(Vec<u8>, Vec<u8>)>);

impl Node {
    fn fits(&self, key: &[u8], value: &[u8]) -> bool {
        let used: usize = self
            .0
            .iter()
            .map(|(key, value)| UNIT_BYTES + key.len() + value.len())
            .sum();
        2 * UNIT_BYTES + used + key.len() + value.len() <= PAGE_BYTES
    }

    fn encode(&self, kind: u16, flags: u32) -> Vec<u8> {
        let mut elements = Vec::new();
        let mut data = Vec::<u8>::new();
        for (index, (key, value)) in self.0.iter().enumerate() {
            // A key's position is relative to its element.
            let position = (self.0.len() - index) * UNIT_BYTES + data.len();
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
        for transaction in [0, 1] {
            writer.write(META, 0, &Meta { transaction, ..meta }.encode())?;
        }
        writer.write(FREE_LIST, 0, &[])?;
        Ok(writer)
    }

    /// Adds a key to the current bucket. Keys must be strictly ascending.
    pub(in crate::snapshot) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.add(0, key.to_vec(), value.to_vec())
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
        let entry = |&(name, root): &(&[u8], u64)| (name.to_vec(), [root, 0].map(u64::to_le_bytes).concat());
        let names = Node(self.buckets.iter().map(entry).collect());
        let root = self.write(LEAF, names.0.len(), &names.encode(LEAF, BUCKET))?;
        Ok(Meta {
            page_bytes: PAGE_BYTES as u32,
            root,
            pages: self.pages,
            transaction: 1,
        })
    }

    fn add(&mut self, level: usize, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Node::default());
        }
        let node = &mut self.levels[level];
        let is_leaf = level == 0;
        let fewest = if is_leaf { 1 } else { CHILDREN_TO_SPLIT_MIN };
        if node.0.len() >= fewest && !node.fits(&key, &value) {
            let carried = node.0.pop_if(|_| !is_leaf);
            self.close(level)?;
            self.levels[level].0.extend(carried);
        }
        self.levels[level].0.push((key, value));
        Ok(())
    }

    /// Writes a level's unfinished node, which must not be empty, and adds it to its parent.
    fn close(&mut self, level: usize) -> io::Result<()> {
        let mut node = std::mem::take(&mut self.levels[level]);
        let page = self.write_node(&node, level)?;
        self.add(level + 1, node.0.swap_remove(0).0, page.to_le_bytes().to_vec())
    }

    fn write_node(&mut self, node: &Node, level: usize) -> io::Result<u64> {
        let kind = if level == 0 { LEAF } else { BRANCH };
        self.write(kind, node.0.len(), &node.encode(kind, 0))
    }

    /// Returns the number of the first page.
    fn write(&mut self, kind: u16, count: usize, body: &[u8]) -> io::Result<u64> {
        let first = self.pages;
        let pages = (UNIT_BYTES + body.len()).div_ceil(PAGE_BYTES);
        let mut bytes = Vec::with_capacity(pages * PAGE_BYTES);
        bytes.extend(first.to_le_bytes());
        bytes.extend([kind, count as u16].map(u16::to_le_bytes).as_flattened());
        bytes.extend((pages as u32 - 1).to_le_bytes());
        bytes.extend_from_slice(body);
        bytes.extend_from_slice(&[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes.len()]);
        self.pages += pages as u64;
        self.out.write_all(&bytes).map(|()| first)
    }
}
