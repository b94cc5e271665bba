//! Links the daemon as a non-PIE executable. Every shim runs the same binary, and the pages that a
//! position-independent executable relocates at startup would be private memory in each shim.
//!
//! A release also keeps rarely used code apart (docs/internals/compiling.md#cold-code).

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-link-arg-bins=-no-pie");

    if std::env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && let Ok(package) = std::env::var("CARGO_MANIFEST_DIR")
    {
        println!("cargo:rerun-if-changed=cold-code.ld");
        println!("cargo:rustc-link-arg-bins=-T{package}/cold-code.ld");
    }
}
