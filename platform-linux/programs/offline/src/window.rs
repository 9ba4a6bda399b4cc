//! A read-ahead buffer for many short reads at arbitrary file offsets.
//! It saves system calls when an import reads values back from a file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Copying this much costs about as much as the system call, so random access loses little.
const WINDOW_BYTES: usize = 16 << 10;

/// Caches the most recently read range of a file, which must not change.
#[derive(Debug)]
pub struct Window<'a> {
    file: &'a File,
    file_bytes: u64,
    offset: u64,
    bytes: Vec<u8>,
}

/// Each method returns the file's I/O errors.
impl<'a> Window<'a> {
    /// Creates an empty window.
    pub fn new(file: &'a File) -> io::Result<Self> {
        Ok(Self {
            file,
            file_bytes: file.metadata()?.len(),
            offset: 0,
            bytes: Vec::new(),
        })
    }

    /// Returns exactly `length` bytes at `offset`.
    pub fn read(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        if offset < self.offset
            || offset.saturating_add(length as u64) > self.offset + self.bytes.len() as u64
        {
            let ahead = self.file_bytes.saturating_sub(offset).min(WINDOW_BYTES as u64);
            let mut bytes = std::mem::take(&mut self.bytes);
            bytes.resize(length.max(ahead as usize), 0);
            self.file.read_exact_at(&mut bytes, offset)?;
            self.offset = offset;
            self.bytes = bytes;
        }
        Ok(&self.bytes[(offset - self.offset) as usize..][..length])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_reads_match_file_contents() {
        let file = tempfile::tempfile().unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        let content: Vec<u8> = (0..3 * WINDOW_BYTES).map(|_| random.u8(..)).collect();
        file.write_all_at(&content, 0).unwrap();
        let mut window = Window::new(&file).unwrap();
        for _ in 0..1000 {
            let offset = random.usize(..=content.len());
            let length = random.usize(..2 * WINDOW_BYTES) >> random.u32(..8);
            assert!(window.read(offset as u64, length).ok() == content.get(offset..offset + length));
        }
    }
}
