//! Offline tools: they inspect and format a volume with blocking I/O, without joining its cluster.

pub use ostrakon_offline::{OfflineError, Volume};

/// Creates a volume.
pub mod format {
    pub use ostrakon_offline::format::{
        Exposed, FormatError, FormatOptions, Formatted, StoreOptions, format_for_linux, format_with,
    };
}
