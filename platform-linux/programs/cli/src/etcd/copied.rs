//! The record format of the pipe over which `ostrakon-etcd` sends an etcd's contents to `kv import`.
//!
//! A record has five little-endian `u64`s (its kind, two integer fields and two lengths), followed by two
//! byte strings of those lengths.

use std::io::{self, Read, Write};

const KEY: u64 = 1;
const LEASE: u64 = 2;
const USERS: u64 = 3;
const END: u64 = 4;
const LATER: u64 = 5;

/// One record of an etcd's contents. Lease IDs are those that the store will use.
#[derive(PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Copied<'a> {
    Key {
        key: &'a [u8],
        value: &'a [u8],
        created: u64,
        lease: u64,
    },
    Lease {
        id: u64,
        time_ms: u64,
    },
    Users {
        directory: &'a [u8],
        is_enforced: bool,
    },
    /// All keys of `revision` were sent.
    End {
        revision: u64,
    },
    /// The revisions that the clients of a running etcd have written since. This follows the import.
    Later {
        revisions: u64,
    },
}

impl<'a> Copied<'a> {
    /// The buffer at each end: as large as the pipe's own.
    pub const BUFFER_BYTES: usize = 64 << 10;

    /// Encodes the record. Fails if writing to `out` does.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let (words, strings): ([u64; 3], [&[u8]; 2]) = match *self {
            Self::Key {
                key,
                value,
                created,
                lease,
            } => ([KEY, created, lease], [key, value]),
            Self::Lease { id, time_ms } => ([LEASE, id, time_ms], [&[], &[]]),
            Self::Users {
                directory,
                is_enforced,
            } => ([USERS, is_enforced.into(), 0], [directory, &[]]),
            Self::End { revision } => ([END, revision, 0], [&[], &[]]),
            Self::Later { revisions } => ([LATER, revisions, 0], [&[], &[]]),
        };

        out.write_all(words.map(u64::to_le_bytes).as_flattened())?;
        out.write_all(
            strings
                .map(|string| (string.len() as u64).to_le_bytes())
                .as_flattened(),
        )?;
        for string in strings {
            out.write_all(string)?;
        }
        Ok(())
    }

    pub(crate) fn read(input: &mut impl Read, buffer: &'a mut Vec<u8>) -> io::Result<Self> {
        let mut words: [[u8; 8]; 5] = [[0; _]; _];
        input.read_exact(words.as_flattened_mut())?;
        let [kind @ KEY..=LATER, first, second, key_bytes, value_bytes] = words.map(u64::from_le_bytes)
        else {
            return Err(io::Error::other(
                "ostrakon-etcd is from another release: install both programs again",
            ));
        };

        let length = key_bytes.saturating_add(value_bytes);
        buffer.clear();
        if input.take(length).read_to_end(buffer)? as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let (key, value) = buffer.split_at(key_bytes as usize);
        Ok(match kind {
            KEY => Self::Key {
                key,
                value,
                created: first,
                lease: second,
            },
            LEASE => Self::Lease {
                id: first,
                time_ms: second,
            },
            USERS => Self::Users {
                directory: key,
                is_enforced: first != 0,
            },
            END => Self::End { revision: first },
            _ => Self::Later { revisions: first },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_truncated_or_incompatible_record() {
        let record = Copied::Key {
            key: b"town",
            value: b"Delphi",
            created: 7,
            lease: 9,
        };
        let mut bytes = Vec::<u8>::new();
        let mut buffer = Vec::<u8>::new();
        record.write(&mut bytes).unwrap();
        assert_eq!(Copied::read(&mut &bytes[..], &mut buffer).unwrap(), record);
        assert!((0..bytes.len()).all(|length| Copied::read(&mut &bytes[..length], &mut buffer).is_err()));
        let error = Copied::read(&mut io::repeat(b'{'), &mut buffer).unwrap_err();
        assert!(error.to_string().contains("another release"));
    }
}
