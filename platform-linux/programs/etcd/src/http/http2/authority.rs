//! A stream filter that removes the `:authority` header from incoming HTTP/2 frames, before h2 sees them.
//!
//! etcd clients put anything there: a URL, a list of addresses, the path of a Unix socket. etcd accepts
//! that, but h2 resets the stream. The gateway does not use the header.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::hpack::AuthorityRemover;
use super::{HEADER_BYTES_MAX, PREFACE};

// The frames of RFC 9113.
const HEAD_BYTES: usize = 9;
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The limit on all frames of one header block, which the filter buffers. h2 limits the decoded size.
const BLOCK_BYTES_MAX: usize = 2 * HEADER_BYTES_MAX;

#[derive(Clone, Copy, Debug)]
struct FrameHead {
    length: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl FrameHead {
    const fn decode(&[high, middle, low, kind, flags, ref stream @ ..]: &[u8; HEAD_BYTES]) -> Self {
        Self {
            length: u32::from_be_bytes([0, high, middle, low]) as usize,
            kind,
            flags,
            stream: *stream,
        }
    }

    fn encode(self, output: &mut Vec<u8>) {
        let [_, high, middle, low] = (self.length as u32).to_be_bytes();
        output.extend([high, middle, low, self.kind, self.flags]);
        output.extend(self.stream);
    }

    /// The header block fragment in a payload. Priorities are dropped, because h2 ignores them.
    fn fragment(self, mut payload: &[u8]) -> Option<&[u8]> {
        let has = |flag: u8| -> bool { self.kind == HEADERS && self.flags & flag != 0 };
        let padding = if has(PADDED) {
            *payload.split_off_first()?
        } else {
            0
        };
        let start = if has(PRIORITY) { PRIORITY_BYTES } else { 0 };
        payload.get(start..payload.len().checked_sub(padding.into())?)
    }
}

/// A header block that has not ended yet.
#[derive(Debug)]
struct Block {
    first: FrameHead,
    fields: Vec<u8>,
    received_bytes: usize,
}

fn violation(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it sent {what}"))
}

#[derive(Debug)]
struct Filter {
    /// The remaining bytes of the preface, or of a payload that passes unchanged.
    unchanged_bytes: usize,
    /// An incomplete frame header, or an incomplete frame of a header block.
    frame: Vec<u8>,
    block: Option<Block>,
    remover: AuthorityRemover,
}

impl Filter {
    fn new() -> Self {
        Self {
            unchanged_bytes: PREFACE.len(),
            frame: Vec::new(),
            block: None,
            remover: AuthorityRemover::default(),
        }
    }

    fn pass(&mut self, mut input: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        while !input.is_empty() {
            if self.unchanged_bytes > 0 {
                let (unchanged, rest) = input.split_at(self.unchanged_bytes.min(input.len()));
                output.extend_from_slice(unchanged);
                self.unchanged_bytes -= unchanged.len();
                input = rest;
                continue;
            }

            self.fill_frame(&mut input, HEAD_BYTES);
            let Some(head) = self.frame.first_chunk().map(FrameHead::decode) else {
                break;
            };

            if self.is_in_block(head)? {
                self.fill_frame(&mut input, HEAD_BYTES + head.length);
                if self.frame.len() < HEAD_BYTES + head.length {
                    break;
                }
                self.add_to_block(head, output)?;
            } else {
                head.encode(output);
                self.unchanged_bytes = head.length;
            }
            self.frame.clear();
        }
        Ok(())
    }

    fn fill_frame(&mut self, input: &mut &[u8], length: usize) {
        let missing = length.saturating_sub(self.frame.len());
        let (taken, rest) = input.split_at(missing.min(input.len()));
        self.frame.extend_from_slice(taken);
        *input = rest;
    }

    fn is_in_block(&self, head: FrameHead) -> io::Result<bool> {
        let received_bytes = match &self.block {
            None if head.kind == HEADERS => 0,
            None => return Ok(false),
            Some(block) if (head.kind, head.stream) == (CONTINUATION, block.first.stream) => {
                block.received_bytes
            }
            Some(_) => return Err(violation("another frame within a header block")),
        };

        if received_bytes + HEAD_BYTES + head.length <= BLOCK_BYTES_MAX {
            Ok(true)
        } else {
            Err(violation(&format!(
                "a header block of more than {BLOCK_BYTES_MAX} bytes"
            )))
        }
    }

    fn add_to_block(&mut self, head: FrameHead, output: &mut Vec<u8>) -> io::Result<()> {
        let mut block = self.block.take().unwrap_or(Block {
            first: head,
            fields: Vec::new(),
            received_bytes: 0,
        });
        let fragment = head.fragment(&self.frame[HEAD_BYTES..]);
        let fragment = fragment.ok_or_else(|| violation("a HEADERS frame that is too short"))?;
        block.fields.extend_from_slice(fragment);
        block.received_bytes += self.frame.len();

        if head.flags & END_HEADERS == 0 {
            self.block = Some(block);
            return Ok(());
        }

        let mut fields: Vec<u8> = Vec::with_capacity(block.fields.len());
        let rewritten = self.remover.rewrite(&block.fields, &mut fields);
        rewritten.ok_or_else(|| violation("a header block that is not valid HPACK"))?;
        write_block(block.first, &fields, output);
        Ok(())
    }
}

fn write_block(first: FrameHead, mut fields: &[u8], output: &mut Vec<u8>) {
    let mut kind = HEADERS;
    // Padding and priority were dropped, and `END_HEADERS` is set below, so only this flag carries over.
    let mut flags = first.flags & END_STREAM;
    loop {
        let (fragment, rest) = fields.split_at(fields.len().min(PAYLOAD_BYTES_MAX));
        let head = FrameHead {
            length: fragment.len(),
            kind,
            flags: if rest.is_empty() {
                flags | END_HEADERS
            } else {
                flags
            },
            stream: first.stream,
        };
        head.encode(output);
        output.extend_from_slice(fragment);

        if rest.is_empty() {
            return;
        }
        kind = CONTINUATION;
        flags = 0;
        fields = rest;
    }
}

/// An HTTP/2 connection whose input is filtered.
pub(super) struct AnyAuthority<T> {
    connection: T,
    filter: Filter,
    /// Filtered bytes that h2 has not read yet.
    filtered: Vec<u8>,
}

impl<T> AnyAuthority<T> {
    pub(super) fn new(connection: T) -> Self {
        Self {
            connection,
            filter: Filter::new(),
            filtered: Vec::new(),
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for AnyAuthority<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        // An empty read would mean the end of the input, so read until the filter releases some bytes.
        while this.filtered.is_empty() {
            ready!(Pin::new(&mut this.connection).poll_read(context, buffer))?;
            let input = &buffer.filled()[start..];
            if input.is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.filtered.reserve(input.len());
            this.filter.pass(input, &mut this.filtered)?;
            // The caller's buffer was only scratch space for the unfiltered input.
            buffer.set_filled(start);
        }

        let length = this.filtered.len().min(buffer.remaining());
        buffer.put_slice(&this.filtered[..length]);
        // A copy of the rest, so that an idle connection keeps no memory.
        this.filtered = this.filtered[length..].to_vec();
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
