//! Decodes the input of `kv import` as a stream: UTF-8, or UTF-16 with a byte order mark.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// No UTF-8 has this byte. It stands for invalid input, which the JSON parser then refuses with its line.
/// The usual U+FFFD would be imported.
const INVALID: u8 = 0xff;

/// Yields UTF-8, without a byte order mark. A read needs a buffer of at least five bytes.
pub(super) struct Decoded<R> {
    input: R,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
}

impl<R> Decoded<R> {
    pub(super) fn new(input: R) -> Self {
        let decoder = Some(UTF_8.new_decoder());
        Self { input, decoder }
    }
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = &mut self.decoder {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let room = buffer.len() - 1;
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut buffer[..room], is_last);
            self.input.consume(read);
            self.decoder.take_if(|_| is_last);

            if let DecoderResult::Malformed(..) = result {
                buffer[written] = INVALID;
                return Ok(written + 1);
            } else if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}
