//! A streaming JSON parser for `kv import`. It yields objects to `reader` whether they are one per line,
//! pretty-printed or in an array, and keeps only one in memory at a time.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use ostrakon_core::store::LARGE_REQUEST_BYTES_LIMIT;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::text::Decoded;

/// Allows for JSON escapes, which take six bytes per byte.
const OBJECT_BYTES_MAX: usize = 7 * LARGE_REQUEST_BYTES_LIMIT;

/// A parsed value takes far more memory than its text. So an object with more than `FIELDS_MAX` fields is
/// rejected, and a nested object is truncated to `INNER_FIELDS_MAX`.
const FIELDS_MAX: usize = 1024;
const INNER_FIELDS_MAX: usize = 16;

/// The key list in etcdctl's output. Its objects are yielded before the enclosing response.
const ETCD_KEYS: &str = "kvs";

/// Receives an object, and whether it is in etcdctl's key list. An error stops the parser.
pub(super) type OnObject<'a> = &'a mut dyn FnMut(Value, bool) -> Result<(), String>;

pub(super) fn each_object(input: impl BufRead, take: OnObject<'_>) -> serde_json::Result<()> {
    let allowance = Cell::new(OBJECT_BYTES_MAX);
    let input = Limited {
        input: Decoded::new(input),
        allowance: &allowance,
    };
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(input));

    // `end` skips whitespace, and fails if anything follows. Unless the read failed, that is the next value.
    while let Err(error) = json.end() {
        if error.is_io() {
            return Err(error);
        }
        Objects {
            take,
            allowance: &allowance,
            in_kvs: false,
        }
        .deserialize(&mut json)?;
    }
    Ok(())
}

/// A reader that fails after `allowance` bytes, to stop endless input. Each complete key or lease
/// resets the allowance.
struct Limited<'a, R> {
    input: R,
    allowance: &'a Cell<usize>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.allowance.set(
            self.allowance
                .get()
                .checked_sub(length)
                .ok_or_else(endless_input)?,
        );
        Ok(length)
    }
}

fn endless_input() -> io::Error {
    io::Error::other(format!(
        "read {} MiB without finding a complete entry, which exceeds the limit of any store",
        OBJECT_BYTES_MAX >> 20
    ))
}

/// A serde visitor that passes each object to `take`, and descends into arrays.
struct Objects<'a> {
    take: OnObject<'a>,
    allowance: &'a Cell<usize>,
    in_kvs: bool,
}

impl Objects<'_> {
    fn within(&mut self, in_kvs: bool) -> Objects<'_> {
        Objects {
            take: self.take,
            allowance: self.allowance,
            in_kvs,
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
        while items.next_element_seed(self.within(self.in_kvs))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<(), A::Error> {
        let mut object = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            if name == ETCD_KEYS {
                fields.next_value_seed(self.within(true))?;
            } else {
                object.insert(name, fields.next_value_seed(Shallow::OF_FIELD)?);
            }
            if object.len() > FIELDS_MAX {
                let why = format_args!(
                    "found an object with more than {FIELDS_MAX} fields, expected \"key\" and \"value\""
                );
                return Err(A::Error::custom(why));
            }
        }

        // These fields identify a key or a lease. Other objects do not count as progress.
        if ["key", "key_hex", "ttl_ms"]
            .iter()
            .any(|name| object.contains_key(*name))
        {
            self.allowance.set(OBJECT_BYTES_MAX);
        }
        (self.take)(object.into(), self.in_kvs).map_err(A::Error::custom)
    }
}

/// Deserializes a value, discarding the contents of arrays and of more deeply nested objects.
#[derive(Clone, Copy)]
struct Shallow {
    fields_max: usize,
}

impl Shallow {
    const OF_FIELD: Self = Self {
        fields_max: INNER_FIELDS_MAX,
    };
}

impl<'de> DeserializeSeed<'de> for Shallow {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Value, D::Error> {
        json.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($visit:ident: $type:ty),*) => {$(
        fn $visit<E>(self, scalar: $type) -> Result<Value, E> {
            Ok(scalar.into())
        }
    )*};
}

impl<'de> Visitor<'de> for Shallow {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Value, A::Error> {
        IgnoredAny.visit_seq(items).map(|_| Value::Array(Vec::new()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            let value = fields.next_value_seed(Self { fields_max: 0 })?;
            if object.len() < self.fields_max {
                object.insert(name, value);
            }
        }
        Ok(object.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn objects(text: &str) -> serde_json::Result<Vec<Value>> {
        let mut all = Vec::new();
        let mut take = |object, _| {
            all.push(object);
            Ok(())
        };
        each_object(text.as_bytes(), &mut take).map(|()| all)
    }

    #[test]
    fn nested_json_fields_are_bounded() {
        let many = |count| {
            (0..count)
                .map(|name: usize| (name.to_string(), json!({})))
                .collect::<Map<_, _>>()
        };
        let nested =
            json!({ "list": vec![json!({}); 5000], "map": many(5000), "deep": { "a": 1, "b": many(5000) } });
        let kept = json!({ "list": [], "map": many(INNER_FIELDS_MAX), "deep": { "a": 1, "b": {} } });
        assert_eq!(objects(&nested.to_string()).unwrap(), [kept]);
        let wide = objects(&json!(many(5000)).to_string()).unwrap_err();
        assert!(wide.to_string().contains("more than 1024 fields"), "{wide}");
    }
}
