//! A seeded search: a client chooses among all encodings of RFC 7541, and h2 decodes the filter's output.

use std::collections::VecDeque;

use fastrand::Rng;

use super::super::hpack::TABLE_BYTES;
use super::*;

/// A string, and its Huffman code if the test knows one.
type Text = (String, Option<Vec<u8>>);

const DATA: u8 = 0;
const SETTINGS: u8 = 4;

/// `:method: POST`, `:scheme: http` and `:path: /`, from the static table.
const PSEUDO_HEADERS: &[u8] = b"\x83\x86\x84";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

struct Client {
    random: Rng,
    /// The dynamic table, the newest entry first.
    table: VecDeque<(String, String)>,
    table_bytes_max: usize,
    block: Vec<u8>,
}

impl Client {
    fn integer(&mut self, flags: u8, mask: u8, number: usize) {
        let Some(rest) = number.checked_sub(mask.into()) else {
            return self.block.push(flags | number as u8);
        };
        self.block.push(flags | mask);
        let groups = rest.max(1).ilog2() / 7 + self.random.choice([0, 0, 6]).unwrap();
        for group in 0..=groups {
            let flag: u8 = if group < groups { 0x80 } else { 0 };
            self.block.push(flag | (rest >> (7 * group)) as u8 & 0x7f);
        }
    }

    fn string(&mut self, (plain, huffman): &Text) {
        let (flag, bytes): (u8, &[u8]) = match huffman {
            Some(code) if self.random.bool() => (0x80, code),
            _ => (0, plain.as_bytes()),
        };
        self.integer(flag, 0x7f, bytes.len());
        self.block.extend(bytes);
    }

    fn evict(&mut self) {
        let size = |(name, value): &(String, String)| -> usize { 32 + name.len() + value.len() };
        while self.table.iter().map(size).sum::<usize>() > self.table_bytes_max {
            self.table.pop_back();
        }
    }

    fn field(&mut self, name: &Text, value: &Text) {
        let dynamic = (62..)
            .zip(&self.table)
            .map(|(index, entry)| (index, &*entry.0, &*entry.1));
        let usable = dynamic
            .chain([(1, ":authority", "")])
            .filter(|entry| entry.1 == name.0);
        let mut choices: Vec<(usize, bool)> = usable.map(|entry| (entry.0, entry.2 == value.0)).collect();
        choices.push((0, false));
        let (index, has_value) = self.random.choice(choices).unwrap();
        if has_value && self.random.u8(..4) > 0 {
            return self.integer(0x80, 0x7f, index);
        }
        let flags: u8 = self.random.choice([0x40, 0x40, 0x10, 0]).unwrap();
        self.integer(flags, if flags == 0x40 { 0x3f } else { 0x0f }, index);
        if index == 0 {
            self.string(name);
        }
        self.string(value);
        if flags == 0x40 {
            self.table.push_front((name.0.clone(), value.0.clone()));
            self.evict();
        }
    }

    fn authority(&mut self) {
        let name: Text = (
            ":authority".into(),
            Some(b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f".into()),
        );
        let values: [Text; 5] = [
            (String::new(), Some(Vec::new())),
            ("127.0.0.1:2379,127.0.0.2:2379".into(), None),
            ("tmp%2Fetcd%3A0".into(), None),
            // This code is longer than the text.
            ("[]".into(), Some(b"\xff\xdf\xff\x3f".into())),
            ("http://".repeat(self.random.choice([20, 600]).unwrap()), None),
        ];
        let value = self.random.choice(values).unwrap();
        self.field(&name, &value);
    }

    /// The frames of one request, and its ordinary headers.
    fn request(&mut self, stream: u32) -> (Vec<u8>, Vec<(String, String)>) {
        while self.random.u8(..20) == 0 {
            self.table_bytes_max = self.random.choice([0, 100, TABLE_BYTES as usize]).unwrap();
            self.integer(0x20, 0x1f, self.table_bytes_max);
            self.evict();
        }
        self.authority();
        self.block.extend(PSEUDO_HEADERS);
        let mut headers: Vec<(String, String)> = Vec::new();
        for name in ["a", "b", "c", "d"] {
            let length = match self.random.u8(..200) {
                0 => 20_000,
                other => usize::from(other % 3),
            };
            let value: Text = ("v".repeat(length), None);
            self.field(&(name.into(), None), &value);
            headers.push((name.into(), value.0));
        }
        (self.frames(stream), headers)
    }

    fn frames(&mut self, stream: u32) -> Vec<u8> {
        let mut kind = HEADERS;
        let mut frames: Vec<u8> = Vec::new();
        while !self.block.is_empty() {
            let length = self.random.usize(..60).max(self.block.len() / 8);
            let mut payload: Vec<u8> = self.block.drain(..length.min(self.block.len())).collect();
            // These flags mean nothing on a CONTINUATION frame.
            let mut flags = self.random.u8(..) & (PADDED | PRIORITY);
            if kind == HEADERS && flags & PRIORITY != 0 {
                payload = [&[0, 0, 0, 0, 0x41][..], &payload].concat();
            }
            if kind == HEADERS && flags & PADDED != 0 {
                payload = [&[2][..], &payload, &[0, 0]].concat();
            }
            flags |= if self.block.is_empty() { END_HEADERS } else { 0 };
            frames.extend(frame(kind, flags, stream, &payload));
            kind = CONTINUATION;
        }
        [frames, frame(DATA, END_STREAM, stream, b"\x41\x01x")].concat()
    }
}

/// Delivers its bytes in random portions, and ignores what is written.
struct Socket(VecDeque<u8>, Rng);

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let portion: usize = self.1.choice([1, 7, 1000]).unwrap();
        let length = portion.min(self.0.len()).min(buffer.remaining());
        buffer.put_slice(&self.0.drain(..length).collect::<Vec<_>>());
        if length == 0 {
            Poll::Pending
        } else {
            Poll::Ready(Ok(()))
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// The bytes of a connection, and the ordinary headers of its requests.
fn connection(seed: u64, requests: u32) -> (Vec<u8>, Vec<Vec<(String, String)>>) {
    let mut client = Client {
        random: Rng::with_seed(seed),
        table: VecDeque::new(),
        table_bytes_max: TABLE_BYTES as usize,
        block: Vec::new(),
    };
    let (frames, headers): (Vec<Vec<u8>>, _) =
        (0..requests).map(|number| client.request(2 * number + 1)).unzip();
    (
        [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frames.concat()].concat(),
        headers,
    )
}

#[test]
fn authority_filter_preserves_other_headers() {
    use futures_util::FutureExt;

    for seed in 0..100 {
        let (bytes, requests) = connection(seed, 100);
        let socket = AnyAuthority::new(Socket(bytes.into(), Rng::with_seed(seed)));
        let mut server = super::super::builder(u32::MAX).handshake::<_, bytes::Bytes>(socket);
        let mut server = (&mut server).now_or_never().unwrap().unwrap();
        for (number, expected) in requests.into_iter().enumerate() {
            let accepted = server.accept().now_or_never().flatten().and_then(Result::ok);
            let (mut request, _respond) = accepted.unwrap_or_else(|| panic!("seed {seed}, request {number}"));
            let headers = request.headers().iter();
            let found = headers.map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()));
            assert!(found.eq(expected), "seed {seed}, request {number}");
            let body = request
                .body_mut()
                .data()
                .now_or_never()
                .flatten()
                .unwrap()
                .unwrap();
            assert_eq!(body, &b"\x41\x01x"[..], "seed {seed}");
        }
    }
}

fn filtered(bytes: &[u8], step: usize) -> Result<Vec<u8>, String> {
    let mut filter = Filter::new();
    let mut output: Vec<u8> = Vec::new();
    let passed = bytes
        .chunks(step)
        .try_for_each(|part| filter.pass(part, &mut output));
    passed.map(|()| output).map_err(|error| error.to_string())
}

#[test]
fn corrupt_input_has_the_same_outcome_however_it_is_split() {
    let mut random = Rng::with_seed(1);
    for seed in 0..1_000 {
        let mut bytes = connection(seed, 2).0;
        for _ in 0..3 {
            let offset = random.usize(PREFACE.len()..bytes.len());
            bytes[offset] = random.u8(..) | random.choice([0, u8::MAX]).unwrap();
        }
        assert_eq!(filtered(&bytes, 1), filtered(&bytes, 1000), "seed {seed}");
    }
}

#[test]
fn reports_each_protocol_violation() {
    let begun = frame(HEADERS, 0, 1, b"\x83");
    let endless = frame(CONTINUATION, 0, 1, &[]).repeat(BLOCK_BYTES_MAX / HEAD_BYTES);
    for (frames, reason) in [
        (
            [&begun[..], &frame(CONTINUATION, 0, 3, &[])].concat(),
            "another frame",
        ),
        ([begun, endless].concat(), "more than 131072 bytes"),
        (frame(HEADERS, END_HEADERS | PADDED, 1, &[1]), "too short"),
        (frame(HEADERS, END_HEADERS, 1, b"\x41\x02x"), "not valid HPACK"),
        (frame(HEADERS, END_HEADERS, 1, b"\xff\x3f"), "not valid HPACK"),
    ] {
        let error = filtered(&[PREFACE, &frames].concat(), 1000).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
