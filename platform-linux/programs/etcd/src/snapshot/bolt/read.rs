//! Iterates over the buckets of a bbolt file, with one node per tree level in memory. The file is
//! untrusted, so offsets, sizes, depth and key order are all validated.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::{BRANCH, BUCKET, LEAF, META_BYTES, Meta, UNIT_BYTES, corrupt, u32_at, u64_at};

/// Deeper than any real etcd tree.
const DEPTH_MAX: usize = 24;

/// A leaf can have four of etcd's largest requests. A branch has only keys.
const LEAF_BYTES_MAX: u64 = 256 << 20;
const BRANCH_BYTES_MAX: u64 = 2 << 20;

pub(in crate::snapshot) struct Reader<'a> {
    file: &'a File,
    pub(in crate::snapshot) meta: Meta,
}

/// The root of a bucket.
pub(in crate::snapshot) enum Root {
    Page(u64),
    /// A small bucket stored inside its parent's value: the leaf's file offset and bytes.
    Inline(u64, Vec<u8>),
}

pub(in crate::snapshot) struct Item<'a> {
    pub(in crate::snapshot) key: &'a [u8],
    pub(in crate::snapshot) value: &'a [u8],
    /// The value's file offset.
    pub(in crate::snapshot) offset: u64,
    is_bucket: bool,
}

struct Traversal<'a> {
    take: &'a mut dyn FnMut(Item<'_>) -> io::Result<()>,
    last_key: Option<Vec<u8>>,
    /// Bounds the traversal if the pages form a cycle.
    pages_left: u64,
}

impl<'a> Reader<'a> {
    pub(in crate::snapshot) fn open(file: &'a File) -> io::Result<Self> {
        let meta_at = |offset| {
            let mut page = [0; META_BYTES];
            file.read_exact_at(&mut page, offset)?;
            Meta::decode(&page)
        };
        // The file starts with two meta pages. The one with the higher transaction number is current.
        let first = meta_at(0)?;
        let second = meta_at(first.page_bytes.into())?;
        let meta = std::cmp::max_by_key(first, second, |meta| meta.transaction);
        Ok(Self { file, meta })
    }

    /// `None` if the file has no such bucket.
    pub(in crate::snapshot) fn bucket(&self, name: &[u8]) -> io::Result<Option<Root>> {
        let mut found = None;
        self.each(&Root::Page(self.meta.root), |item| {
            if item.key == name {
                let (header, leaf) = match item.value.split_at_checked(UNIT_BYTES) {
                    Some(parts) if item.is_bucket => parts,
                    _ => return Err(corrupt("a bucket has no root")),
                };
                // A bucket's value starts with the number of its root page. 0 means that the leaf is inline.
                found = Some(match u64_at(header, 0) {
                    0 => Root::Inline(item.offset + UNIT_BYTES as u64, leaf.to_vec()),
                    page => Root::Page(page),
                });
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Passes the items of a bucket to `take`, in the order of their keys.
    pub(in crate::snapshot) fn each(
        &self,
        root: &Root,
        mut take: impl FnMut(Item<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut traversal = Traversal {
            take: &mut take,
            last_key: None,
            pages_left: self.meta.pages,
        };
        match root {
            &Root::Page(page) => self.visit_page(&mut traversal, page, 0),
            Root::Inline(offset, leaf) => self.visit(&mut traversal, *offset, leaf, 0),
        }
    }

    fn visit_page(&self, traversal: &mut Traversal<'_>, page: u64, depth: usize) -> io::Result<()> {
        let wrong = || corrupt(format_args!("page {page} does not belong to its tree"));
        // Pages 0 and 1 are the meta pages.
        if !(2..self.meta.pages).contains(&page) || depth > DEPTH_MAX {
            return Err(wrong());
        }

        let page_bytes = u64::from(self.meta.page_bytes);
        let offset = page.checked_mul(page_bytes).ok_or_else(wrong)?;
        let mut header = [0; UNIT_BYTES];
        self.file.read_exact_at(&mut header, offset)?;
        // A page header has the page's own number at byte 0, its kind at 8, its number of elements at 10,
        // and at 12 the number of further pages that the node occupies.
        let pages = 1 + u64::from(u32_at(&header, 12));
        let bytes_max = match u32_at(&header, 8) as u16 {
            LEAF => LEAF_BYTES_MAX,
            _ => BRANCH_BYTES_MAX,
        };
        if u64_at(&header, 0) != page || pages > self.meta.pages - page || pages * page_bytes > bytes_max {
            return Err(wrong());
        }

        traversal.pages_left = traversal.pages_left.checked_sub(pages).ok_or_else(wrong)?;
        let mut node = vec![0; (pages * page_bytes) as usize];
        self.file.read_exact_at(&mut node, offset)?;
        self.visit(traversal, offset, &node, depth)
    }

    fn visit(&self, traversal: &mut Traversal<'_>, offset: u64, node: &[u8], depth: usize) -> io::Result<()> {
        let wrong = || corrupt(format_args!("the node at byte {offset} is invalid"));
        let part = |range: Range<u64>| {
            let range = usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?;
            node.get(range)
        };

        let fields = u32_at(node.get(..UNIT_BYTES).ok_or_else(wrong)?, 8);
        let kind = fields as u16;
        let count = u64::from(fields >> 16);
        if kind != LEAF && (kind != BRANCH || count == 0) {
            return Err(wrong());
        }

        // The header and each element take one unit. A branch element has its child's page at byte 8.
        for at in (1..=count).map(|index| index * UNIT_BYTES as u64) {
            let element = part(at..at + UNIT_BYTES as u64).ok_or_else(wrong)?;
            if kind == BRANCH {
                self.visit_page(traversal, u64_at(element, 8), depth + 1)?;
                continue;
            }

            // A leaf element has four 32-bit fields: the flags, the key's offset from the element, and the
            // lengths of the key and of the value, which follows the key.
            let [position, key_bytes, value_bytes] =
                [4, 8, 12].map(|field| u64::from(u32_at(element, field)));
            let key_at = at + position;
            let value_at = at + position + key_bytes;
            let key = part(key_at..value_at).ok_or_else(wrong)?;
            if traversal
                .last_key
                .replace(key.to_vec())
                .is_some_and(|last| &last[..] >= key)
            {
                return Err(wrong());
            }

            (traversal.take)(Item {
                key,
                value: part(value_at..value_at + value_bytes).ok_or_else(wrong)?,
                offset: offset + value_at,
                is_bucket: u32_at(element, 0) & BUCKET != 0,
            })?;
        }
        Ok(())
    }
}
