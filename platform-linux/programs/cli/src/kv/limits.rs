//! Checks a request against the store's limits before it is sent, so that the error can name the exceeded
//! limit and its remedy. The leader would only report that the request is invalid.

use ostrakon_core::store::Layout;
use ostrakon_host::kv::{Op, Request};
use ostrakon_offline::store::limit::Limit;

pub(super) use ostrakon_offline::store::limit::UPGRADE;

/// Checks key lengths and operation counts. Without the store's `layout`, the highest possible limits apply.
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
        check_limit(Limit::List, count, layout)
            .map_err(|why| format!("found {option} {count} times, {why}"))?;
    }

    for compare in compares {
        check_length(compare.keys.longest_bytes(), layout)?;
    }
    then.iter().chain(otherwise).try_for_each(|op| match op {
        Op::Put { key, .. } => check_key(key, layout),
        _ => check_length(op.keys().longest_bytes(), layout),
    })
}

/// Checks the key of a put, which also must not be empty.
pub(super) fn check_key(key: &[u8], layout: Option<Layout>) -> Result<(), String> {
    match key.len() {
        0 => Err("found an empty key, expected at least 1 byte".to_owned()),
        bytes => check_length(bytes, layout),
    }
}

fn check_length(bytes: usize, layout: Option<Layout>) -> Result<(), String> {
    check_limit(Limit::Key, bytes, layout).map_err(|why| format!("found a key of {bytes} bytes, {why}"))
}

pub(super) fn check_request_bytes(bytes: usize, layout: Option<Layout>) -> Result<(), String> {
    check_limit(Limit::Request, bytes, layout)
        .map_err(|why| format!("the request is too long: found {bytes} bytes, {why}"))
}

fn check_limit(limit: Limit, found: usize, layout: Option<Layout>) -> Result<(), String> {
    let allowed = layout.map_or(limit.ceiling(), |layout| limit.of(&layout));
    if found <= allowed {
        return Ok(());
    }
    match layout {
        Some(layout) => Err(format!(
            "expected at most {allowed}. {}",
            limit.remedy(&layout, found)
        )),
        None => Err(format!("expected at most {allowed}")),
    }
}
