//! The JSON encoding behind the `messages!` macro. It matches etcd's grpc-gateway: bytes are base64,
//! 64-bit integers are strings, and fields with default values are omitted.

use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use data_encoding::Encoding;
use serde_json::Value;

/// The names of an enumeration's values. Empty for other fields.
pub(crate) type Names = &'static [&'static str];

/// Unpadded base64 in the standard or the URL-safe alphabet, both of which protobuf's JSON allows.
static ANY_BASE64: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = data_encoding::BASE64_NOPAD.specification();
    specification.translate.from.push_str("-_");
    specification.translate.to.push_str("+/");
    // base64(1) wraps its output.
    specification.ignore.push_str("\r\n");
    specification.check_trailing_bits = false;
    specification.encoding().expect("the specification is valid")
});

/// An error shows at most this much of a wrong value.
const SHOWN_CHARACTERS: usize = 40;

pub(crate) trait Message: prost::Message + Default {
    fn write_fields(&self, object: &mut Object<'_>);
    /// An unknown field is ignored.
    fn read_field(&mut self, name: &str, value: Value) -> Result<(), String>;
}

pub(crate) trait Field: Sized {
    fn is_default(&self) -> bool;
    fn write(&self, out: &mut String, names: Names);
    fn read(value: Value, names: Names) -> Result<Self, String>;
}

/// An object that is being written.
pub(crate) struct Object<'a> {
    out: &'a mut String,
    is_empty: bool,
}

impl Object<'_> {
    pub(crate) fn field(&mut self, name: &str, value: &impl Field, names: Names) {
        if !value.is_default() {
            let opening = if std::mem::take(&mut self.is_empty) {
                "\""
            } else {
                ",\""
            };
            self.out.extend([opening, name, "\":"]);
            value.write(self.out, names);
        }
    }
}

/// Ignores case and underscores, because clients send `range_end` or `rangeEnd`.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes()
            .filter(|&letter| letter != b'_')
            .map(|letter| letter.to_ascii_lowercase())
    }
    letters(one).eq(letters(other))
}

fn unexpected(found: &Value, expected: &str) -> String {
    format!(
        "found {:.SHOWN_CHARACTERS$}, expected {expected}",
        found.to_string()
    )
}

impl<M: Message> Field for M {
    fn is_default(&self) -> bool {
        // Protobuf distinguishes an empty message from an absent one, so even an empty one is written.
        false
    }

    fn write(&self, out: &mut String, _: Names) {
        out.push('{');
        self.write_fields(&mut Object { out, is_empty: true });
        out.push('}');
    }

    fn read(value: Value, _: Names) -> Result<Self, String> {
        let Value::Object(fields) = value else {
            return Err(unexpected(&value, "an object"));
        };

        let mut message = Self::default();
        // In protobuf's JSON, null stands for the field's default value.
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
            message
                .read_field(&name, value)
                .map_err(|why| format!("{name:.SHOWN_CHARACTERS$}: {why}"))?;
        }
        Ok(message)
    }
}

impl<M: Message> Message for Box<M> {
    fn write_fields(&self, object: &mut Object<'_>) {
        M::write_fields(self, object);
    }

    fn read_field(&mut self, name: &str, value: Value) -> Result<(), String> {
        M::read_field(self, name, value)
    }
}

impl<T: Field> Field for Option<T> {
    fn is_default(&self) -> bool {
        self.is_none()
    }

    fn write(&self, out: &mut String, names: Names) {
        if let Some(value) = self {
            value.write(out, names);
        }
    }

    fn read(value: Value, names: Names) -> Result<Self, String> {
        T::read(value, names).map(Some)
    }
}

impl<T: Field> Field for Vec<T> {
    fn is_default(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, out: &mut String, names: Names) {
        out.push('[');
        for (index, item) in self.iter().enumerate() {
            if index > 0 {
                out.push(',');
            }
            item.write(out, names);
        }
        out.push(']');
    }

    fn read(value: Value, names: Names) -> Result<Self, String> {
        match value {
            Value::Array(items) => items.into_iter().map(|item| T::read(item, names)).collect(),
            other => Err(unexpected(&other, "a list")),
        }
    }
}

/// Implements [`Field`] for a plain type. `read` gives `None` for a value that is not as `expected`.
macro_rules! scalar {
    ($type:ty, $expected:literal, write: $write:expr, read: $read:expr) => {
        impl Field for $type {
            fn is_default(&self) -> bool {
                *self == Self::default()
            }

            fn write(&self, out: &mut String, _: Names) {
                let write: fn(&Self) -> String = $write;
                out.push_str(&write(self));
            }

            fn read(value: Value, _: Names) -> Result<Self, String> {
                let read: fn(&Value) -> Option<Self> = $read;
                read(&value).ok_or_else(|| unexpected(&value, $expected))
            }
        }
    };
}

scalar!(bool, "true or false", write: bool::to_string, read: Value::as_bool);
scalar!(u32, "an integer", write: u32::to_string, read: whole_number);
scalar!(u64, "an integer", write: |number| format!("\"{number}\""), read: whole_number);
scalar!(i64, "an integer", write: |number| format!("\"{number}\""), read: whole_number);
scalar!(
    String, "a string",
    write: |text| Value::from(text.as_str()).to_string(),
    read: |value| value.as_str().map(str::to_owned)
);
scalar!(
    Bytes, "a base64 string",
    write: |bytes| format!("\"{}\"", BASE64_STANDARD.encode(bytes)),
    read: base64
);

fn whole_number<N: std::str::FromStr>(value: &Value) -> Option<N> {
    match value {
        Value::String(text) => text.parse().ok(),
        Value::Number(number) => number.to_string().parse().ok(),
        _ => None,
    }
}

fn base64(value: &Value) -> Option<Bytes> {
    // Padding is optional.
    let text = value.as_str()?.trim_end_matches(['=', '\r', '\n']);
    ANY_BASE64.decode(text.as_bytes()).ok().map(Bytes::from)
}

/// Every `i32` field is an enumeration.
impl Field for i32 {
    fn is_default(&self) -> bool {
        *self == 0
    }

    fn write(&self, out: &mut String, names: Names) {
        // A value is an index into the names. One without a name is written as a number.
        match names.get(*self as usize) {
            Some(name) => out.extend(["\"", name, "\""]),
            None => out.push_str(&self.to_string()),
        }
    }

    fn read(value: Value, names: Names) -> Result<Self, String> {
        let named = names
            .iter()
            .position(|name| value == *name)
            .map(|index| index as Self);
        let expected = || unexpected(&value, &format!("one of {}", names.join(", ")));
        named.or_else(|| whole_number(&value)).ok_or_else(expected)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::proto::{Event, KeyValue, RangeRequest, TxnRequest};

    #[test]
    fn json_spelling_variants_parse_identically() {
        let expected = RangeRequest {
            key: Bytes::from_static(b"\xfb"),
            range_end: "b".into(),
            limit: 5,
            sort_order: 2,
            ..RangeRequest::default()
        };
        for text in [
            json!({"key": "+w==", "range_end": "Yg==", "limit": "5", "sort_order": "DESCEND"}),
            json!({"key": "-w", "rangeEnd": "Yg==\n", "limit": 5, "sortOrder": 2, "revision": null, "new": 1}),
        ] {
            assert_eq!(RangeRequest::read(text, &[]), Ok(expected.clone()));
        }
    }

    #[test]
    fn base64_has_either_alphabet_and_optional_padding() {
        for text in ["+/8=", "-_8=", "+/8", "+/\r\n8\n=\n", "+/9="] {
            assert_eq!(
                base64(&json!(text)).as_deref(),
                Some(&b"\xfb\xff"[..]),
                "{text:?}"
            );
        }
        for text in ["YQ==YQ==", "Y", "YWJjZ", "Y Q", "ü"] {
            assert_eq!(base64(&json!(text)), None, "{text:?}");
        }
    }

    #[test]
    fn invalid_value_error_includes_field_path() {
        let error = TxnRequest::read(json!({"success": [{"request_put": {"key": 1}}]}), &[]).unwrap_err();
        assert_eq!(
            error,
            "success: request_put: key: found 1, expected a base64 string"
        );
    }

    #[test]
    fn defaults_are_left_out_and_numbers_are_quoted() {
        let kv = KeyValue {
            key: "a".into(),
            mod_revision: 7,
            ..KeyValue::default()
        };
        let mut text = String::new();
        Event {
            kind: 1,
            kv,
            prev_kv: None,
        }
        .write(&mut text, &[]);
        assert_eq!(
            text,
            r#"{"type":"DELETE","kv":{"key":"YQ==","mod_revision":"7"}}"#
        );
    }
}
