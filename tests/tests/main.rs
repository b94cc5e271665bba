//! End-to-end tests with real agents, and the simulations, in one binary. Each module holds the
//! tests of one feature, so that a filter such as `backup::` selects them.
//!
//! Slow tests are marked `#[ignore = "make acceptance"]`. scripts/acceptance.sh finds them by that
//! mark.

#![allow(clippy::unwrap_used)]

mod access;
mod backup;
mod cluster;
mod compatibility;
mod consequences;
mod container;
mod dashboard;
mod deploy;
mod docker_api;
mod git_source;
mod image;
mod ingress;
mod install;
mod isolation;
mod migration;
mod mirror;
mod monitoring;
mod network;
mod operations;
mod public_api;
mod resilience;
mod upgrade;
mod volume;

use std::fs;
use std::path::Path;

#[test]
#[ignore = "the client that other tests start on their hosts"]
fn client_on_a_host() {
    shoal_tests::traffic_generator::run();
}

/// Test auto-discovery (`autotests`) is disabled, so an unlisted file would never run.
#[test]
fn every_file_is_listed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    assert_modules_are_listed(&root, &root.join("main.rs"));
}

/// Asserts that `parent` declares each Rust file in `dir`, and checks their submodules likewise.
fn assert_modules_are_listed(dir: &Path, parent: &Path) {
    let source = fs::read_to_string(parent).unwrap();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let is_rust = path.extension().is_some_and(|extension| extension == "rs");
        if !is_rust || path == parent {
            continue;
        }

        let name = path.file_stem().unwrap().to_str().unwrap();
        let is_listed = source.contains(&format!("mod {name};\n"));
        assert!(is_listed, "{name} is not a module of {}", parent.display());

        let submodules = dir.join(name);
        if submodules.is_dir() {
            assert_modules_are_listed(&submodules, &path);
        }
    }
}
