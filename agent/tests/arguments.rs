//! Tests for the agent's argument parsing. This test also makes `cargo test` and `cargo nextest`
//! rebuild the agent binary, which the end-to-end tests run.

#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn mistyped_flag_does_not_bootstrap_cluster() {
    let folder = std::env::temp_dir().join(format!("shoal-arguments-{}", std::process::id()));
    let mut agent = Command::new(env!("CARGO_BIN_EXE_agent"));
    let ended = agent.arg("--data-dir").arg(&folder).args(["--joim", "192.0.2.1:2377"]).output();
    let ended = ended.unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(2), "{said}");
    assert!(said.contains("--join"), "{said}");
    assert!(!folder.exists());
}
