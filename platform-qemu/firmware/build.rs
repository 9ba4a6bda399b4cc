//! Passes the linker scripts for the RISC-V firmware: `memory.x` has the board's memory map, and `link.x`
//! comes from `riscv-rt`, which provides the startup code.

fn main() {
    let dir = std::env::var("CARGO_MANIFEST_DIR").expect("cargo names the package's folder");
    println!("cargo:rerun-if-changed={dir}/memory.x");
    println!("cargo:rustc-link-arg-bins=-T{dir}/memory.x");
    println!("cargo:rustc-link-arg-bins=-Tlink.x");
}
