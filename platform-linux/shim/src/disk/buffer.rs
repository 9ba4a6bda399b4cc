//! Block-aligned I/O buffers, as O_DIRECT requires. Each disk request owns one until the kernel has
//! finished with it.

use memmap2::{Advice, MmapMut};
use ostrakon_core::bounds::BLOCK_BYTES;

use crate::stderr_log::abort;

/// A block-aligned buffer for O_DIRECT.
///
/// It is an anonymous mapping, so its pages use memory only once touched, and are freed on drop. A heap
/// allocator would retain them.
pub struct AlignedBuffer {
    memory: MmapMut,
    /// Whether the buffer has been submitted with a request. Until then, its pages use no memory.
    #[doc(hidden)]
    pub is_used: bool,
}

impl AlignedBuffer {
    /// Allocates `count` zeroed blocks.
    ///
    /// Aborts the process if out of memory, like any allocation. A panic would end only this thread, and
    /// leave others waiting for it.
    pub fn blocks(count: usize) -> Self {
        let memory = MmapMut::map_anon(count * BLOCK_BYTES)
            .unwrap_or_else(|error| abort(format_args!("cannot allocate a buffer: {error}. Exiting")));
        assert!(
            memory.as_ptr().align_offset(BLOCK_BYTES) == 0,
            "a page is a block or several"
        );

        // open(2) forbids direct I/O on private memory during a fork, unless the child does not inherit
        // it. A sandbox may reject madvise(2), which is not fatal.
        let _ = memory.advise(Advice::DontFork);
        Self {
            memory,
            is_used: false,
        }
    }

    /// The bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.memory
    }

    /// The bytes, mutable.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory
    }
}

impl std::fmt::Debug for AlignedBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AlignedBuffer({} bytes)", self.memory.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aborts::assert_aborts;

    #[test]
    fn allocation_failure_aborts_process() {
        assert_aborts(|| drop(AlignedBuffer::blocks(usize::MAX / BLOCK_BYTES)));
    }

    #[test]
    fn child_process_does_not_inherit_a_buffer() {
        let buffer = AlignedBuffer::blocks(1);
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let end_of = |line: &str| usize::from_str_radix(line.split(' ').next()?.split_once('-')?.1, 16).ok();
        let mut mapping = maps
            .lines()
            .skip_while(|line| end_of(line) <= Some(buffer.bytes().as_ptr().addr()));
        let flags = mapping.find(|line| line.starts_with("VmFlags:")).unwrap();
        assert!(flags.contains(" dc"), "{flags}");
    }

    #[test]
    fn every_buffer_is_aligned_and_has_requested_length() {
        for count in [1, 2, 3, 64] {
            let mut buffer = AlignedBuffer::blocks(count);
            assert_eq!(buffer.bytes().as_ptr().align_offset(BLOCK_BYTES), 0);
            assert_eq!(buffer.bytes().len(), count * BLOCK_BYTES);
            buffer.bytes_mut().fill(7);
            assert!(buffer.bytes().iter().all(|&byte| byte == 7));
        }
    }
}
