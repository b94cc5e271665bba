//! The agent never runs on another directory than the one that holds its data.

use std::fs;
use std::process::Command;

use shoal_tests::{Agent, MountGuard, Output, serial_guard, skip, until};

#[test]
fn replaced_data_directory_stops_the_agent_and_is_refused_until_forgotten() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    let data = agent.dir().join("data");
    // Version 0.1.0 wrote no record.
    agent.kill("-9");
    fs::remove_file(agent.dir().join(".data.initialized")).unwrap();
    agent.restart();

    agent.allow_error("the data directory was unmounted");
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", "mode=700", "tmpfs"]).arg(&data);
    assert_eq!(Output::of(&mut mount).code, 0);
    let _mount = MountGuard(data.clone());
    until("the agent exits", || agent.ctl(&["info"]).code, |code| *code != 0);
    agent.kill("-9");

    let remedy = format!("\"agent --forget-data-dir --data-dir {}\"", data.display());
    for flags in [&[][..], &["--join", "127.0.0.1:1"], &["--restore", "missing"]] {
        let refused = Output::of(agent.command().args(flags));
        assert!(refused.code == 1 && refused.stderr.contains(&remedy), "{refused:#?}");
    }
    assert!(!data.join("agent.lock").exists());
    assert_eq!(Output::of(agent.command().arg("--forget-data-dir")).code, 0);
    agent.restart();
    agent.kill("-9");
}
