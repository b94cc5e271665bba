//! Links the daemon as a non-PIE executable. Every shim runs the same binary, and the pages that a
//! position-independent executable relocates at startup would be private memory in each shim.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-link-arg-bins=-no-pie");
}
