//! Names the limit that a request passes. The server only says that it is invalid.

use ostrakon_core::store::{KEY_BYTES_MAX, LIST_LENGTH_MAX, Layout};

use crate::kv::{Op, Request};

/// The remedy for what only the newest format can do.
pub(super) const UPGRADE: &str = "stop all mounts, and run `ostrakon upgrade`";

/// `layout` is that of the store, if its label can be read.
pub(super) fn check(request: &Request<'_>, layout: Option<Layout>) -> Result<(), String> {
    let (compares, then, otherwise) = match *request {
        Request::Txn {
            compares,
            then,
            otherwise,
        } => (compares, then, otherwise),
        Request::Watch(watch) => return check_length(watch.keys.longest_bytes(), layout),
        Request::Control(_) => return Ok(()),
    };
    for (count, option) in [
        (compares.len(), "--if"),
        (then.len(), "--then"),
        (otherwise.len(), "--else"),
    ] {
        if count > LIST_LENGTH_MAX {
            return Err(format!(
                "found {option} {count} times, expected at most {LIST_LENGTH_MAX}: split the transaction"
            ));
        }
    }
    compares
        .iter()
        .try_for_each(|compare| check_length(compare.keys.longest_bytes(), layout))?;
    then.iter().chain(otherwise).try_for_each(|op| match op {
        Op::Put { key, .. } => check_key(key, layout),
        _ => check_length(op.keys().longest_bytes(), layout),
    })
}

/// A key that is put.
pub(super) fn check_key(key: &[u8], layout: Option<Layout>) -> Result<(), String> {
    match key.len() {
        0 => Err("found an empty key, expected at least 1 byte".to_owned()),
        bytes => check_length(bytes, layout),
    }
}

fn check_length(bytes: usize, layout: Option<Layout>) -> Result<(), String> {
    let limit = layout.map_or(KEY_BYTES_MAX, |layout| layout.key_bytes());
    let found = format!("found a key of {bytes} bytes, expected at most {limit}");
    match bytes {
        _ if bytes <= limit => Ok(()),
        ..=KEY_BYTES_MAX => Err(format!("{found}. For up to {KEY_BYTES_MAX}, {UPGRADE}")),
        _ => Err(format!("{found}: choose a shorter one")),
    }
}
