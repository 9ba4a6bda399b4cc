//! The objects in a text of JSON, however it was saved: one a line, indented, or in an array. Only
//! one object is in memory at a time.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use ostrakon_core::store::REQUEST_BYTES_LIMIT;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::text_file::Utf8Stream;

/// An escape of JSON takes six bytes for one.
const OBJECT_BYTES_MAX: usize = 7 * REQUEST_BYTES_LIMIT;

/// The list of keys in an answer of etcdctl. Its objects come before the rest of that answer.
const ETCD_KEYS: &str = "kvs";

/// Takes an object, and whether it stands in etcdctl's list. An error ends the reading.
pub(super) type Take<'a> = &'a mut dyn FnMut(Value, bool) -> Result<(), String>;

pub(super) fn each_object(input: impl BufRead, take: Take<'_>) -> serde_json::Result<()> {
    let allowance = Cell::new(OBJECT_BYTES_MAX);
    let input = Limited {
        input: Utf8Stream::new(input).map_err(serde_json::Error::io)?,
        allowance: &allowance,
    };
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(input));
    // `end` consumes only blanks.
    while let Err(error) = json.end() {
        if error.is_io() {
            return Err(error);
        }
        Objects {
            take,
            allowance: &allowance,
            is_of_etcd: false,
        }
        .deserialize(&mut json)?;
    }
    Ok(())
}

/// Ends endless input.
struct Limited<'a, R> {
    input: R,
    allowance: &'a Cell<usize>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        let endless = || {
            io::Error::other(format!(
                "found {} MiB without a whole key, more than any store takes",
                OBJECT_BYTES_MAX >> 20
            ))
        };
        self.allowance
            .set(self.allowance.get().checked_sub(length).ok_or_else(endless)?);
        Ok(length)
    }
}

struct Objects<'a> {
    take: Take<'a>,
    allowance: &'a Cell<usize>,
    is_of_etcd: bool,
}

impl Objects<'_> {
    fn within(&mut self, is_of_etcd: bool) -> Objects<'_> {
        Objects {
            take: self.take,
            allowance: self.allowance,
            is_of_etcd,
        }
    }
}

impl<'de> DeserializeSeed<'de> for Objects<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Objects<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with \"key\" and \"value\"")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self.within(self.is_of_etcd))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<(), A::Error> {
        let mut object = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            match name == ETCD_KEYS {
                true => fields.next_value_seed(self.within(true))?,
                false => _ = object.insert(name, fields.next_value()?),
            }
        }
        if object.contains_key("key") || object.contains_key("key_hex") {
            self.allowance.set(OBJECT_BYTES_MAX);
        }
        (self.take)(object.into(), self.is_of_etcd).map_err(A::Error::custom)
    }
}
