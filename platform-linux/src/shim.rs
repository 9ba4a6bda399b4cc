//! Re-exports `ostrakon-linux-shim`, as far as a user of this crate needs it. The shim documents the items.

/// Direct I/O on a block device or image file. See [`ostrakon_linux_shim::disk`].
pub mod disk {
    #[doc(no_inline)]
    pub use ostrakon_linux_shim::disk::{
        Access, AlignedBuffer, Caching, DeviceFile, DeviceKind, Hold, IoError, OpenError,
    };
}

/// Host and boot identifiers. See [`ostrakon_linux_shim::machine`].
pub mod machine {
    #[doc(no_inline)]
    pub use ostrakon_linux_shim::machine::{boot_id, host_id};
}

/// Non-blocking TCP. See [`ostrakon_linux_shim::net`].
pub mod net {
    #[doc(no_inline)]
    pub use ostrakon_linux_shim::net::reporter;
}

/// Escapes untrusted text for printing. See [`ostrakon_linux_shim::untrusted`].
pub mod untrusted {
    #[doc(no_inline)]
    pub use ostrakon_linux_shim::untrusted::{printable, printable_json};
}
