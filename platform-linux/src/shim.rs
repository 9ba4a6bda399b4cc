//! Re-exports `ostrakon-linux-shim` for this crate.
//!
//! Only the items that a user of this crate needs are public. The shim documents them.

/// Direct I/O on a block device or image file. See [`ostrakon_linux_shim::disk`].
pub mod disk {
    pub(crate) use ostrakon_linux_shim::disk::*;
    #[doc(no_inline)]
    pub use ostrakon_linux_shim::disk::{
        Access, AlignedBuffer, Caching, DeviceFile, DeviceKind, Hold, IoError, OpenError,
    };
}

/// Host and boot identifiers. See [`ostrakon_linux_shim::machine`].
pub mod machine {
    pub(crate) use ostrakon_linux_shim::machine::*;
    #[doc(no_inline)]
    pub use ostrakon_linux_shim::machine::{boot_id, host_id};
}

/// Non-blocking TCP. See [`ostrakon_linux_shim::net`].
pub mod net {
    #[doc(no_inline)]
    pub use ostrakon_linux_shim::net::reporter;
    pub(crate) use ostrakon_linux_shim::net::{NET_TOKENS, Net, port};
}

/// Escapes untrusted text for printing. See [`ostrakon_linux_shim::untrusted`].
pub mod untrusted {
    pub(crate) use ostrakon_linux_shim::untrusted::*;
    #[doc(no_inline)]
    pub use ostrakon_linux_shim::untrusted::{printable, printable_json};
}
