//! Dumps are loaded into a database that runs alone.

use std::fs;

use shoal_tests::{Agent, serial_guard, skip};

use super::volume_backups::{PASSWORD, ctl, in_volume};

/// Like the official images, this database is healthy while it initializes, runs the init scripts
/// once, and only then listens. It saves loaded rows when it stops.
const STACK: &str = r#"
services:
  db:
    image: busybox
    user: "70"
    command:
      - sh
      - -c
      - |
        trap 'cat /dev/shm/loaded >>/data/rows; exit 0' TERM
        if [ ! -e /data/rows ]; then
          sleep 0.2; rm -f /dev/shm/loaded; cat /docker-entrypoint-initdb.d/* >/data/rows
        fi
        nc -l -p 5432 -e true & wait
    healthcheck: {test: "true"}
    secrets: [key]
    configs: [{source: seed, target: /docker-entrypoint-initdb.d/seed}]
    volumes: ["data:/data", "logs:/logs"]
volumes:
  logs:
  data:
    x-shoal-backup:
      repository: REPOSITORY
      password_secret: key
      dump: cat /data/rows
      load: sh -ec 'test -s /run/secrets/key -a ! -e /sys/class/net/eth0; cat /logs/ok; touch /logs/load; cat >/dev/shm/loaded'
configs: {seed: {content: "seed\n"}}
secrets: {key: {file: password}}
"#;

/// Returns an agent whose database has the rows `seed` and `saved` in a dump, and the row `newer`.
pub(crate) fn with_dump() -> Agent {
    let agent = Agent::start();
    agent.import_busybox();
    let repository = agent.dir().join("backups");
    fs::create_dir(&repository).unwrap();
    let _ = agent.file("password", PASSWORD);
    let file = agent.file("app.yml", &STACK.replace("REPOSITORY", repository.to_str().unwrap()));
    ctl(&agent, 0, "run --rm -v app_data:/a -v app_logs:/b busybox chown 70 /a /b");
    ctl(&agent, 0, &format!("stack deploy -d -f {file} app"));
    in_volume(&agent, "until [ -s rows ]; do sleep 0.05; done; echo saved >>rows");
    ctl(&agent, 0, "volume backup app_data");
    in_volume(&agent, "echo newer >>rows; touch /logs/ok");
    agent
}

#[test]
fn one_command_loads_a_dump() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = with_dump();
    ctl(&agent, 0, "volume restore app_data --force");
    assert_eq!(in_volume(&agent, "cat rows; ls /logs"), "seed\nsaved\nok\n");
    assert!(ctl(&agent, 0, "volume ls -q").stdout.contains("app_data.stale"));
}
