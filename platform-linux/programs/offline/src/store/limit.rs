//! The store's limits on keys, transactions and requests.
//!
//! Error messages and warnings use this to tell the operator how to raise one.

use ostrakon_core::store::{
    KEY_BYTES_MAX, LARGE_KEY_BYTES_MAX, LARGE_LIST_LENGTH_MAX, LARGE_REQUEST_BYTES_LIMIT, LIST_LENGTH_MAX,
    Layout, REQUEST_BYTES_LIMIT,
};
use ostrakon_sys::problem::Problem;

use super::declaration::{FORMAT_AGAIN, may_be_declared};
use super::growth_yield::as_chosen;

/// The remedy for what the formats before 3 cannot do.
pub const UPGRADE: &str = "stop all nodes, and run `ostrakon upgrade`";

/// The store's encoding of a transaction exceeds etcd's by at most 9 bytes per compare and 16 per
/// operation in each branch, and by its header.
const ENCODING_BYTES_PER_LIST_ENTRY: usize = 9 + 2 * 16;
const ENCODING_HEADER_BYTES: usize = 32;

/// What `format` and `grow` add to a large request limit, so that the same `--max-request-bytes` fits.
const ENCODING_MARGIN_BYTES: usize = 64 << 10;

/// The request limit to store for a chosen one. Limits that firmware could have stay exact, because its
/// buffers must match them.
pub(crate) fn with_encoding_margin(request_bytes: usize) -> usize {
    if request_bytes > REQUEST_BYTES_LIMIT {
        as_chosen(request_bytes.saturating_add(ENCODING_MARGIN_BYTES)).min(LARGE_REQUEST_BYTES_LIMIT)
    } else {
        request_bytes
    }
}

/// The command that converts this store to format 4.
pub(crate) const fn upgrade_to_format_4(layout: &Layout) -> &'static str {
    if layout.may_have_firmware_leader() {
        "ostrakon upgrade --store-for-linux"
    } else {
        "ostrakon upgrade"
    }
}

/// A limit that a store's on-disk layout sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Limit {
    /// Bytes of a key.
    Key,
    /// Compares of a transaction, or operations in one of its branches.
    List,
    /// Bytes of a request.
    Request,
}

impl Limit {
    /// Its value in this store.
    pub const fn of(self, layout: &Layout) -> usize {
        match self {
            Self::Key => layout.key_bytes(),
            Self::List => layout.list_length(),
            Self::Request => layout.request_bytes(),
        }
    }

    /// Its highest value in any store.
    pub const fn ceiling(self) -> usize {
        match self {
            Self::Key => LARGE_KEY_BYTES_MAX,
            Self::List => LARGE_LIST_LENGTH_MAX,
            Self::Request => LARGE_REQUEST_BYTES_LIMIT,
        }
    }

    /// The value that this store needs for all that etcd accepts under a limit of `asked`.
    pub fn needed_for(self, asked: usize, layout: &Layout) -> usize {
        // The encoding adds at most 16 bytes to an operation, which has at least 7 bytes in etcd. So the
        // excess is also below three times the request.
        let lists_bytes = (ENCODING_BYTES_PER_LIST_ENTRY * layout.list_length()).min(asked.saturating_mul(3));
        match self {
            Self::Request => asked.saturating_add(ENCODING_HEADER_BYTES + lists_bytes),
            Self::Key | Self::List => asked,
        }
    }

    const fn firmware_ceiling(self) -> usize {
        match self {
            Self::Key => KEY_BYTES_MAX,
            Self::List => LIST_LENGTH_MAX,
            Self::Request => REQUEST_BYTES_LIMIT,
        }
    }

    /// A sentence that says how to raise the limit of this store to `needed`, or that nothing can.
    pub fn remedy(self, layout: &Layout, needed: usize) -> String {
        if needed > self.ceiling() {
            return format!("No store allows more than {}", self.ceiling());
        }

        let needs_format_4 = needed > self.firmware_ceiling() && !layout.is_large();
        let upgrade = if needs_format_4 && layout.may_have_firmware_leader() {
            format!(
                "make sure that no firmware leads this store, stop all nodes, and run `{}`",
                upgrade_to_format_4(layout)
            )
        } else {
            UPGRADE.to_owned()
        };
        let grow = format!(
            "enlarge the device, and run `ostrakon grow --store-request-max {}K`",
            needed.div_ceil(1024)
        );

        if needs_format_4 && layout.is_for_firmware() {
            return "This store is for firmware: import its keys into one that is formatted with \
                 --store-for-linux, and without a --store-request-max of 32K or less"
                .to_owned();
        }
        match self {
            Self::Request if needs_format_4 => {
                format!("To raise the limit, {upgrade}. If it is still too low, {grow}")
            }
            Self::Request if may_be_declared(layout) => {
                format!("This store is for firmware: raise value_bytes {FORMAT_AGAIN}")
            }
            Self::Request => format!("To raise the limit, {grow}"),
            Self::Key | Self::List => format!("To raise the limit, {upgrade}"),
        }
    }

    /// The warning for an option that asks for more than this store allows.
    pub fn warning(self, option: &str, asked: usize, layout: &Layout) -> Option<Problem> {
        let allowed = self.of(layout);
        let needed = self.needed_for(asked, layout);
        (needed > allowed).then(|| {
            // If the limit can still rise, advise at most the ceiling. Otherwise the remedy says that no
            // store allows more.
            let reachable = if allowed < self.ceiling() {
                needed.min(self.ceiling())
            } else {
                needed
            };
            let remedy = self.remedy(layout, reachable);
            if asked > allowed {
                Problem::new(
                    format!("{option} is {asked}, but this store allows only {allowed}"),
                    remedy,
                )
            } else {
                Problem::new(
                    format!(
                        "{option} is {asked}, which needs up to {needed} bytes in the store's encoding, but \
                         this store allows only {allowed}"
                    ),
                    format!(
                        "A value of {} would fit. {remedy}",
                        // A fifth always fits, because the encoding at most quadruples a request.
                        allowed.saturating_sub(needed - asked).max(allowed / 5)
                    ),
                )
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_if_request_limit_lacks_encoding_margin() {
        let warning = |stored: usize, asked: usize| -> Option<String> {
            Limit::Request
                .warning(
                    "--max",
                    asked,
                    &Layout::plan_large(1 << 18, Some(stored)).unwrap(),
                )
                .map(String::from)
        };
        for asked in [2 << 20, 10 << 20] {
            assert!(warning(asked, asked).unwrap().contains("store's encoding"));
            assert_eq!(warning(with_encoding_margin(asked), asked), None);
        }
        assert_eq!(warning(REQUEST_BYTES_LIMIT, 1536 << 10), None);
    }

    #[test]
    fn limit_advice_depends_on_store_layout() {
        let new = Layout::plan_large(4096, None).unwrap();
        let firmware = Layout::plan(4096).unwrap();
        let card = Layout::plan_for(1024, 832).unwrap();
        let old = new.in_third_format();
        for (limit, layout, needed, expected) in [
            (Limit::Key, new, 4097, &["No store"][..]),
            (Limit::Key, old, 593, &["upgrade"]),
            (Limit::List, firmware, 129, &["for firmware"]),
            (Limit::Request, firmware, 1 << 20, &["grow"]),
            (Limit::Request, card, 2000, &["for firmware"]),
            (Limit::Request, old, 1 << 20, &["grow"]),
            (Limit::Request, old, 2 << 20, &["upgrade", "grow"]),
            (Limit::Request, new, 10 << 20, &["grow"]),
            (Limit::Request, new, 11 << 20, &["No store"]),
        ] {
            let remedy = limit.remedy(&layout, needed);
            let words = ["No store", "for firmware", "upgrade", "grow"].into_iter();
            assert_eq!(
                words.filter(|word| remedy.contains(word)).collect::<Vec<_>>(),
                expected,
                "{remedy}"
            );
        }
    }
}
