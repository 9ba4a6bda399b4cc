//! Re-exports `ostrakon-linux-shim` under this crate's released paths.
//!
//! Public items are listed by name, so that the shim's hidden items stay private to this crate.

/// Direct I/O on a block device or image file. See [`ostrakon_linux_shim::disk`].
pub mod disk {
    pub(crate) use ostrakon_linux_shim::disk::*;
    #[doc(inline)]
    pub use ostrakon_linux_shim::disk::{
        Access, AlignedBuffer, BlockIo, Caching, Completed, DeviceFile, DeviceKind, Disk, Hold, IoError,
        OpenError, Outcome, Plain, Pool, Stack, Writing, is_block_device,
    };
}

/// Host and boot identifiers. See [`ostrakon_linux_shim::machine`].
pub mod machine {
    pub(crate) use ostrakon_linux_shim::machine::*;
    #[doc(inline)]
    pub use ostrakon_linux_shim::machine::{boot_id, host_id};
}

/// Non-blocking TCP. See [`ostrakon_linux_shim::net`].
pub mod net {
    #[doc(inline)]
    pub use ostrakon_linux_shim::net::{NET_TOKENS, Net, reporter};

    /// Reserves a standby voter's port. See [`ostrakon_linux_shim::net::port`].
    pub mod port {
        #[doc(inline)]
        pub use ostrakon_linux_shim::net::port::hold;
        pub(crate) use ostrakon_linux_shim::net::port::*;
    }
}

/// Escapes untrusted text for printing. See [`ostrakon_linux_shim::untrusted`].
pub mod untrusted {
    pub(crate) use ostrakon_linux_shim::untrusted::*;
    #[doc(inline)]
    pub use ostrakon_linux_shim::untrusted::{printable, printable_json};
}

pub(crate) mod stderr_log {
    pub(crate) use ostrakon_linux_shim::stderr_log::*;

    /// Lets the test runner capture the line. The shim's `cfg!(test)` is false in this crate's tests.
    #[cfg(test)]
    pub(crate) fn log_error(message: impl std::fmt::Display) {
        eprintln!("ostrakon: {message}");
    }
}
