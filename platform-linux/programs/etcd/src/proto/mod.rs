//! etcd v3's messages, with protobuf and JSON encodings. They are declared in Rust, so the build needs no
//! `protoc`. Fields that the gateway does not use are omitted.
//!
//! Each member of a `oneof` is a separate field, which has the same wire format.

/// Declares messages. `as` sets a field's name in JSON output, and `in` names its enumeration. JSON input
/// is matched against the Rust name, ignoring case and underscores.
macro_rules! messages {
    ($(
        $(#[doc = $doc:literal])*
        struct $name:ident {$(
            #[prost($($wire:tt)*)]
            $field:ident $(as $json:literal)? $(in $values:ident)?: $type:ty,
        )*}
    )*) => {$(
        $(#[doc = $doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub(crate) struct $name {$(
            #[prost($($wire)*)]
            pub(crate) $field: $type,
        )*}

        impl $crate::proto::json::Message for $name {
            fn write_fields(&self, _object: &mut $crate::proto::json::Object<'_>) {
                $(_object.field(
                    [$($json,)? stringify!($field)][0],
                    &self.$field,
                    [$($values::NAMES,)? &[]][0],
                );)*
            }

            fn read_field(&mut self, _name: &str, _value: serde_json::Value) -> Result<(), String> {
                $(if $crate::proto::json::is_same_name(_name, stringify!($field)) {
                    self.$field = $crate::proto::json::Field::read(_value, [$($values::NAMES,)? &[]][0])?;
                    return Ok(());
                })*
                Ok(())
            }
        }
    )*};
}

/// Declares enumerations. The values count from 0, and each has its name in JSON.
macro_rules! enumerations {
    ($(enum $name:ident { $($variant:ident = $number:literal as $json:literal,)* })*) => {$(
        #[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
        #[repr(i32)]
        pub(crate) enum $name {
            $($variant = $number,)*
        }

        impl $name {
            pub(crate) const NAMES: $crate::proto::json::Names = &[$($json),*];
        }
    )*};
}

mod auth;
mod cluster;
pub(crate) mod json;
mod kv;
mod lease;
mod lock;
mod snapshot;
mod watch;

pub(crate) use auth::*;
pub(crate) use cluster::*;
pub(crate) use kv::*;
pub(crate) use lease::*;
pub(crate) use lock::*;
pub(crate) use snapshot::*;
pub(crate) use watch::*;

messages! {
    /// Any message of which the gateway uses no field.
    struct Empty {}

    struct Header {
        #[prost(uint64, tag = "1")] cluster_id: u64,
        #[prost(uint64, tag = "2")] member_id: u64,
        #[prost(int64, tag = "3")] revision: i64,
        #[prost(uint64, tag = "4")] raft_term: u64,
    }

    /// Any response that has only a header.
    struct Done {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
    }
}
