//! The static library's panic handler. It forwards the source location to `ostrakon_platform_panic`,
//! which the firmware defines.

use core::panic::PanicInfo;

unsafe extern "C" {
    /// Reports an ostrakon bug at `line` of `file` (`length` bytes, not NUL-terminated). Must not return:
    /// reset the machine, so that another node can take over.
    fn ostrakon_platform_panic(file: *const u8, length: usize, line: u32);
}

#[panic_handler]
fn panic(info: &PanicInfo<'_>) -> ! {
    let (file, line) = info.location().map_or(("", 0), |at| (at.file(), at.line()));
    // SAFETY: the platform reads `length` bytes of a constant.
    unsafe { ostrakon_platform_panic(file.as_ptr(), file.len(), line) };
    #[expect(
        clippy::empty_loop,
        reason = "there is no way on after a panic, and nothing to sleep with"
    )]
    loop {}
}
