//! Passes the linker arguments for the bare-metal x86_64 image, which is not relocatable and takes its
//! memory layout from `link.ld`.

fn main() {
    let dir = std::env::var("CARGO_MANIFEST_DIR").expect("cargo names the package's folder");
    let layout = format!("{dir}/link.ld");
    println!("cargo:rerun-if-changed={layout}");

    let arguments = ["--no-pie", "--build-id=none", "-zmax-page-size=4096", "-znorelro"];
    for argument in arguments {
        println!("cargo:rustc-link-arg-bins={argument}");
    }
    println!("cargo:rustc-link-arg-bins=-T{layout}");

    if std::env::var_os("CARGO_FEATURE_DEFMT").is_some() {
        // defmt keeps its messages in a section of the file that is never loaded into memory.
        println!("cargo:rustc-link-arg-bins=-Tdefmt.x");
    }
}
