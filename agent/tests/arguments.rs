//! Tests for the agent's argument parsing. This test also makes `cargo test` and `cargo nextest`
//! rebuild the agent binary, which the end-to-end tests run.

#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn mistyped_flag_does_not_bootstrap_cluster() {
    let dir = std::env::temp_dir().join(format!("shoal-arguments-{}", std::process::id()));
    let mut agent = Command::new(env!("CARGO_BIN_EXE_agent"));
    let output = agent.arg("--data-dir").arg(&dir).args(["--joim", "192.0.2.1:2377"]).output();
    let output = output.unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("--join"), "{stderr}");
    assert!(!dir.exists());
}
