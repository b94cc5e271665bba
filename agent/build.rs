//! Links the daemon as a non-PIE executable. Every shim runs the same binary, and the pages that a
//! position-independent executable relocates at startup would be private memory in each shim.
//!
//! A release also keeps rarely used code apart (docs/internals/compiling.md#cold-code).

use std::env::var;

/// Linkers that do not support the script's `INSERT` command.
const LIMITED_LINKERS: [&str; 3] = ["gold", "mold", "wild"];

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-link-arg-bins=-no-pie");

    let linker =
        ["CARGO_ENCODED_RUSTFLAGS", "RUSTC_LINKER"].map(|name| var(name).unwrap_or_default());
    let is_limited = LIMITED_LINKERS.iter().any(|name| linker.concat().contains(name));
    if var("PROFILE").is_ok_and(|profile| profile == "release")
        && !is_limited
        && let Ok(package) = var("CARGO_MANIFEST_DIR")
    {
        println!("cargo:rerun-if-changed=cold-code.ld");
        println!("cargo:rustc-link-arg-bins=-T{package}/cold-code.ld");
    }
}
