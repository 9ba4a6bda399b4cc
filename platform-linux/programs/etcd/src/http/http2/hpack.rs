//! Removes every `:authority` field from HPACK header blocks (RFC 7541), without decoding any string.
//!
//! The client may have added such a field to its dynamic table, but the server never sees it. So later
//! indexes are renumbered. The server's table has all other entries of the client's, because the missing
//! ones only leave it more space (section 4.4).

/// The index of `:authority` in the static table, and the first index of the dynamic table.
const AUTHORITY_INDEX: u32 = 1;
const DYNAMIC_INDEX_MIN: u32 = 62;

/// The name as a string literal. Its Huffman code is unique, because the padding is fixed (section 5.2).
const AUTHORITY: &[u8] = b":authority";
const AUTHORITY_HUFFMAN: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";

/// The Huffman flag in a string's first byte, and the continuation flag in an integer's later bytes.
const HIGH_BIT: u8 = 0x80;

/// The dynamic table size that the server announces. An entry takes at least 32 bytes (section 4.1), so the
/// table never has more entries than `removed_entries` has bits.
pub(super) const TABLE_BYTES: u32 = 32 * u128::BITS;

/// The representations of section 6.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Representation {
    Indexed,
    LiteralWithIndexing,
    SizeUpdate,
    /// Without indexing, or never indexed.
    Literal,
}

impl Representation {
    /// Also returns the mask of the integer that starts in this byte.
    const fn of(first_byte: u8) -> (Self, u8) {
        match first_byte {
            0x80.. => (Self::Indexed, 0x7f),
            0x40.. => (Self::LiteralWithIndexing, 0x3f),
            0x20.. => (Self::SizeUpdate, 0x1f),
            _ => (Self::Literal, 0x0f),
        }
    }
}

#[derive(Clone, Copy)]
struct StringLiteral<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

impl<'a> StringLiteral<'a> {
    fn read(input: &mut &'a [u8]) -> Option<Self> {
        let is_huffman = input.first()? & HIGH_BIT != 0;
        let length = read_integer(input, !HIGH_BIT)?;
        let bytes = input.split_off(..length as usize)?;
        Some(Self { is_huffman, bytes })
    }

    fn write(self, output: &mut Vec<u8>) {
        let flag = if self.is_huffman { HIGH_BIT } else { 0 };
        write_integer(output, flag, !HIGH_BIT, self.bytes.len() as u32);
        output.extend_from_slice(self.bytes);
    }

    fn is_authority(self) -> bool {
        self.bytes
            == if self.is_huffman {
                AUTHORITY_HUFFMAN
            } else {
                AUTHORITY
            }
    }
}

/// Reads an integer (section 5.1). It may be padded with zero groups, which h2 would limit.
fn read_integer(input: &mut &[u8], mask: u8) -> Option<u32> {
    let mut number: u32 = (input.split_off_first()? & mask).into();
    // A first byte with all bits of the mask set is followed by groups of seven bits, the lowest first.
    let mut has_more = number == u32::from(mask);
    let mut weight: u64 = 1;
    while has_more {
        let byte = *input.split_off_first()?;
        let group = weight.saturating_mul((byte & !HIGH_BIT).into());
        number = number.checked_add(group.try_into().ok()?)?;
        has_more = byte & HIGH_BIT != 0;
        weight = weight.saturating_mul(HIGH_BIT.into());
    }
    Some(number)
}

fn write_integer(output: &mut Vec<u8>, flags: u8, mask: u8, number: u32) {
    let Some(mut rest) = number.checked_sub(mask.into()) else {
        return output.push(flags | number as u8);
    };

    output.push(flags | mask);
    while rest >= HIGH_BIT.into() {
        output.push(rest as u8 | HIGH_BIT);
        rest >>= 7;
    }
    output.push(rest as u8);
}

/// The state of one connection.
#[derive(Debug, Default)]
pub(super) struct AuthorityRemover {
    /// One bit per entry of the client's dynamic table, the newest lowest: whether it is an `:authority`.
    removed_entries: u128,
}

impl AuthorityRemover {
    /// Appends a complete header block to `output`, without `:authority`. `None` if it is not valid HPACK.
    pub(super) fn rewrite(&mut self, mut block: &[u8], output: &mut Vec<u8>) -> Option<()> {
        while let Some(&first_byte) = block.first() {
            let (kind, mask) = Representation::of(first_byte);
            let flags = first_byte & !mask;
            let number = read_integer(&mut block, mask)?;
            if kind == Representation::SizeUpdate {
                write_integer(output, flags, mask, number);
                continue;
            }

            // A literal field has a value, and also a name unless `number` refers to one.
            let is_literal = kind != Representation::Indexed;
            let name: Option<StringLiteral<'_>> = if is_literal && number == 0 {
                Some(StringLiteral::read(&mut block)?)
            } else {
                None
            };
            let value: Option<StringLiteral<'_>> = if is_literal {
                Some(StringLiteral::read(&mut block)?)
            } else {
                None
            };

            let is_removed = self.is_authority(number)? || name.is_some_and(StringLiteral::is_authority);
            if !is_removed {
                write_integer(output, flags, mask, self.server_index(number));
                for text in name.into_iter().chain(value) {
                    text.write(output);
                }
            }
            if kind == Representation::LiteralWithIndexing {
                self.removed_entries = self.removed_entries << 1 | u128::from(is_removed);
            }
        }
        Some(())
    }

    /// `None` if no table of `TABLE_BYTES` has this index.
    fn is_authority(&self, index: u32) -> Option<bool> {
        match index.checked_sub(DYNAMIC_INDEX_MIN) {
            None => Some(index == AUTHORITY_INDEX),
            Some(age) => Some(self.removed_entries.checked_shr(age)? & 1 == 1),
        }
    }

    fn server_index(&self, index: u32) -> u32 {
        // An entry's index drops by one for each newer entry that was removed. For an index into the static
        // table, the mask is empty.
        let newer_entries: u128 = (1 << index.saturating_sub(DYNAMIC_INDEX_MIN)) - 1;
        index - (self.removed_entries & newer_entries).count_ones()
    }
}
