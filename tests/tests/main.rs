//! End-to-end tests with real agents, and the simulation. They form one binary to save build time,
//! so add each new file as a module here.

#![allow(clippy::unwrap_used)]

mod acceptance;
mod access;
mod api_fuzz;
mod browser;
mod cluster;
mod compatibility;
mod container_names;
mod containers;
mod data_safety;
mod docker;
mod docker_api;
mod docker_scripts;
mod hostile_worker;
mod image;
mod ingress;
mod install_script;
mod isolation;
mod managers;
mod migrate;
mod monitoring;
mod network_volumes;
mod networking;
mod public_api;
mod real_world_compose;
mod remote_names;
mod resilience;
mod services;
mod simulation;
mod single_node;
mod soak;
mod stacks;
mod tutorial;
mod upgrade;
mod upstream_issues;
mod volumes;
mod workloads;

#[test]
#[ignore = "the client that other tests start on their hosts"]
fn client_on_a_host() {
    shoal_tests::traffic_generator::run();
}

/// Test auto-discovery (`autotests`) is disabled, so an unlisted file would never run.
#[test]
fn every_file_is_listed() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    for entry in std::fs::read_dir(root.join("tests")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let is_module = include_str!("main.rs").contains(&format!("\nmod {name};\n"));
        assert!(is_module || name == "main", "{name} is not a module of main.rs");
    }
}
