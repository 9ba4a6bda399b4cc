//! A stream filter that overwrites the `:authority` header in incoming HTTP/2 bytes, before h2 sees them.
//!
//! Some etcd clients, such as `etcdctl endpoint status` 3.4, put a whole URL there. etcd accepts that,
//! but h2 always resets the stream. The gateway does not use the header, so each byte becomes `x`.
//!
//! Wire lengths are unchanged. A Huffman-coded value becomes a shorter HPACK table entry, so the server
//! evicts entries later than the client, which is harmless (RFC 7541, 4.4).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

// The frames of RFC 9113.
const HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: u8 = 1;

/// The Huffman flag in a string length's first byte, and the continuation flag in an integer's later bytes.
const HIGH_BIT: u8 = 0x80;

/// The state of the HTTP/2 frame parser.
#[derive(Clone, Copy, Debug)]
enum Frame {
    /// This many bytes of the connection preface have matched.
    Preface(usize),
    NoHttp2,
    /// A partial frame header, and its length so far.
    Head([u8; HEAD_BYTES], usize),
    /// The next byte is the length of the padding.
    Padded {
        skip: usize,
        rest: usize,
    },
    /// The remaining payload: bytes to skip, then header fields, then padding.
    Payload {
        skip: usize,
        fields: usize,
        padding: usize,
    },
}

/// The role of an HPACK string literal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Text {
    Name,
    Value,
    Authority,
}

/// The state of the HPACK parser.
#[derive(Clone, Copy, Debug)]
enum Field {
    Start,
    /// The continuation bytes of an index. If it refers to a name, a literal value follows.
    Index {
        is_name: bool,
    },
    Length(Text),
    LongLength {
        text: Text,
        length: usize,
        shift: u32,
    },
    /// Inside a string, with this many bytes left.
    Bytes(Text, usize),
}

impl Field {
    fn step(self, byte: &mut u8) -> Self {
        let has_more = *byte & HIGH_BIT != 0;
        match self {
            Self::Start => Self::begin(*byte),
            Self::Index { .. } if has_more => self,
            Self::Index { is_name: true } => Self::Length(Text::Value),
            Self::Index { is_name: false } => Self::Start,
            Self::Length(text) => {
                let length = *byte & !HIGH_BIT;
                if text == Text::Authority {
                    *byte = length;
                }
                match length == !HIGH_BIT {
                    true => Self::LongLength {
                        text,
                        length: length.into(),
                        shift: 0,
                    },
                    false => Self::bytes(text, length.into()),
                }
            }
            Self::LongLength { text, length, shift } => {
                let length = length.saturating_add(usize::from(*byte & !HIGH_BIT).unbounded_shl(shift));
                match has_more {
                    true => Self::LongLength {
                        text,
                        length,
                        shift: shift.saturating_add(7),
                    },
                    false => Self::bytes(text, length),
                }
            }
            Self::Bytes(text, left) => {
                if text == Text::Authority {
                    *byte = b'x';
                }
                Self::bytes(text, left - 1)
            }
        }
    }

    /// The first byte's high bits select the representation, and its low bits start an integer.
    fn begin(byte: u8) -> Self {
        let (mask, is_name): (u8, bool) = match byte {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        match (byte & mask, is_name) {
            (number, _) if number == mask => Self::Index { is_name },
            (_, false) => Self::Start,
            (0, true) => Self::Length(Text::Name),
            (AUTHORITY_INDEX, true) => Self::Length(Text::Authority),
            (_, true) => Self::Length(Text::Value),
        }
    }

    const fn bytes(text: Text, left: usize) -> Self {
        match (text, left) {
            (Text::Name, 0) => Self::Length(Text::Value),
            (_, 0) => Self::Start,
            _ => Self::Bytes(text, left),
        }
    }
}

impl Frame {
    const NEXT: Self = Self::Head([0; HEAD_BYTES], 0);

    fn after_header([high, middle, low, kind, flags, ..]: [u8; HEAD_BYTES]) -> Self {
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let skip = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
        match kind {
            HEADERS if flags & PADDED != 0 && length > 0 => Self::Padded {
                skip,
                rest: length - 1,
            },
            HEADERS => Self::payload(length, skip, 0),
            CONTINUATION => Self::payload(length, 0, 0),
            _ => Self::payload(length, length, 0),
        }
    }

    /// Clamps inconsistent lengths. h2 rejects such a frame anyway.
    fn payload(length: usize, skip: usize, padding: usize) -> Self {
        let skip = skip.min(length);
        let padding = padding.min(length - skip);
        Self::Payload {
            skip,
            fields: length - skip - padding,
            padding,
        }
    }
}

#[derive(Debug)]
struct Filter {
    frame: Frame,
    field: Field,
}

impl Filter {
    const NEW: Self = Self {
        frame: Frame::Preface(0),
        field: Field::Start,
    };

    fn pass(&mut self, mut bytes: &mut [u8]) {
        while let Some(&byte) = bytes.first() {
            let mut used = 1;
            self.frame = match self.frame {
                Frame::NoHttp2 => return,
                Frame::Preface(count) if byte != PREFACE[count] => Frame::NoHttp2,
                Frame::Preface(count) if count + 1 == PREFACE.len() => Frame::NEXT,
                Frame::Preface(count) => Frame::Preface(count + 1),
                Frame::Head(mut head, count) => {
                    head[count] = byte;
                    if count + 1 == HEAD_BYTES {
                        Frame::after_header(head)
                    } else {
                        Frame::Head(head, count + 1)
                    }
                }
                Frame::Padded { skip, rest } => Frame::payload(rest, skip, byte.into()),
                Frame::Payload {
                    skip: skip @ 1..,
                    fields,
                    padding,
                } => {
                    used = skip.min(bytes.len());
                    Frame::Payload {
                        skip: skip - used,
                        fields,
                        padding,
                    }
                }
                Frame::Payload {
                    fields: fields @ 1..,
                    padding,
                    ..
                } => {
                    used = fields.min(bytes.len());
                    self.field = bytes[..used].iter_mut().fold(self.field, Field::step);
                    Frame::Payload {
                        skip: 0,
                        fields: fields - used,
                        padding,
                    }
                }
                Frame::Payload { padding, .. } => {
                    used = 0;
                    if padding == 0 {
                        Frame::NEXT
                    } else {
                        Frame::payload(padding, padding, 0)
                    }
                }
            };
            bytes = &mut bytes[used..];
        }
    }
}

/// A connection whose input is filtered.
pub(super) struct AnyAuthority<T>(T, Filter);

impl<T> AnyAuthority<T> {
    pub(super) const fn new(connection: T) -> Self {
        Self(connection, Filter::NEW)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for AnyAuthority<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        self.1.pass(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[&[u8]]) -> Vec<u8> {
        let payload = payload.concat();
        [
            &(payload.len() as u32).to_be_bytes()[1..],
            &[kind, flags, 0, 0, 0, 1],
            &payload,
        ]
        .concat()
    }

    /// Each other part of it looks like an authority too.
    fn connection(compressed: u8, value: &[u8; 4]) -> Vec<u8> {
        let decoy: &[u8] = b"\x41\x83a/b";
        let long_value = [b"\x0f\x10\x7f\x03", &decoy.repeat(26)[..]].concat();
        let frames = [
            frame(0, 0, &[decoy]),
            frame(4, 1, &[]),
            frame(
                HEADERS,
                PADDED | PRIORITY,
                &[
                    &[5],
                    decoy,
                    b"\x3f\xe1\x1f\x83\xff\x41",
                    &[0x41, compressed | 4],
                    &value[..1],
                    decoy,
                ],
            ),
            frame(
                CONTINUATION,
                4,
                &[&value[1..], &long_value, b"\x40\x05", decoy, b"\x05", decoy],
            ),
            frame(HEADERS, 4, &[&[0x11, 4], value]),
        ];
        [PREFACE, &frames.concat()].concat()
    }

    fn passed(mut bytes: Vec<u8>, step: usize) -> Vec<u8> {
        let mut filter = Filter::NEW;
        bytes.chunks_mut(step).for_each(|part| filter.pass(part));
        bytes
    }

    #[test]
    fn only_the_authority_changes_however_the_bytes_come() {
        for step in [1, 2, 7, 1000] {
            assert_eq!(
                passed(connection(HIGH_BIT, b"h://"), step),
                connection(0, b"xxxx"),
                "{step}"
            );
        }
        let http1 = [b"POST", &connection(HIGH_BIT, b"h://")[..]].concat();
        assert_eq!(passed(http1.clone(), 3), http1);
    }

    #[test]
    fn nonsense_passes_alike_in_each_division() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2_000 {
            let mut bytes = connection(HIGH_BIT, b"h://");
            for _ in 0..8 {
                let place = random.usize(PREFACE.len()..bytes.len());
                bytes[place] = random.u8(..) | random.choice([0, u8::MAX]).unwrap();
            }
            assert_eq!(passed(bytes.clone(), 1), passed(bytes, 1000));
        }
    }
}
