//! The firmware under test takes the C API and the simulated devices from this program, so it must export them.

fn main() {
    println!("cargo::rustc-link-arg-bins=-Wl,--export-dynamic-symbol=ostrakon_*");
}
