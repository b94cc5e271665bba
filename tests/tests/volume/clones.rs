//! A second stack never writes to the data of the first.

use std::fs;

use shoal_tests::{Agent, serial_guard, skip};

use super::project::{ctl, expect, refused, write};

const COMPOSE: &str = "
services:
  db:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes: ['pg:/pg', './up:/up', './state.txt:/state.txt']
    secrets: [token]
volumes: {pg: {name: pgdata}}
secrets: {token: {file: ./token}}
";
const FILES: [&str; 3] = ["/pg/f", "/up/f", "/state.txt"];

#[test]
fn second_stack_is_refused_and_a_clone_has_its_own_data() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let _ = agent.file("token", "hush");
    let (file, state) = (agent.file("compose.yml", COMPOSE), agent.file("state.txt", ""));
    let deploy = |stack| format!("stack deploy -f {file} --monitor 0s {stack}");
    ctl(&agent, &deploy("live"));
    FILES.iter().for_each(|path| write(&agent, "live_db", path, "live"));
    for line in [format!("stack plan -f {file} stage"), deploy("stage")] {
        refused(&agent, &line, &["volume pgdata is written by live_db", "ctl stack clone"]);
    }

    let report = ctl(&agent, "stack clone live stage").stdout;
    for text in ["volume stage_pg: replaces pgdata", "  live_token", "stage is stopped"] {
        assert!(report.contains(text), "expected {text:?} in {report}");
    }
    ctl(&agent, &deploy("stage"));
    expect(&agent, "stage_db", "/run/secrets/token", "hush");
    for path in FILES {
        expect(&agent, "stage_db", path, "live");
        write(&agent, "stage_db", path, "stage");
    }
    ctl(&agent, "stack rm -v -f stage");
    assert_eq!(ctl(&agent, "volume ls -q").stdout, "pgdata\n");
    FILES.iter().for_each(|path| expect(&agent, "live_db", path, "live"));
    assert_eq!(fs::read_to_string(state).unwrap(), "live");
}
