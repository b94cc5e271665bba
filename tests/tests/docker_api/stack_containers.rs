//! The containers of a stack have Compose's names, and stop and start as under Compose.

use shoal_tests::{Agent, serial_guard, skip, until};

/// A service that counts its starts in its writable layer and in a volume.
pub(crate) const SHOP: &str = r#"
volumes: {data: {}}
services:
  db:
    image: busybox
    container_name: mydb
    command: sh -c 'trap "exit 0" TERM; echo up | tee -a /starts /data/starts; sleep 600 & wait'
    restart: unless-stopped
    stop_grace_period: 0s
    volumes: ["data:/data"]
"#;

pub(crate) fn docker(agent: &Agent, line: &str) -> String {
    agent.docker().must(&Vec::from_iter(line.split(' '))).trim().to_owned()
}

pub(crate) fn state(agent: &Agent, name: &str) -> String {
    let shown = agent.docker().run(&["container", "inspect", "-f", "{{.State.Status}}", name]);
    shown.stdout.trim().to_owned()
}

pub(crate) fn await_starts(agent: &Agent, count: usize) {
    let starts = || agent.docker().run(&["exec", "mydb", "cat", "/data/starts"]).stdout;
    until("the container has recorded its start", starts, |all| all.lines().count() == count);
}

#[test]
fn stack_container_keeps_its_name_and_stays_stopped() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let file = agent.file("compose.yml", SHOP);
    let deploy = ["stack", "deploy", "--detach", "-f", &file, "shop"];
    agent.must(&deploy);

    // A container is listed only once it has a process.
    let inspect = || agent.docker().request("GET", "/containers/mydb/json", "").1;
    let first = until("the container runs", inspect, |body| body.contains(r#""Running":true"#));
    assert_ne!(serde_json::from_str::<serde_json::Value>(&first).unwrap()["State"]["Pid"], 0);
    await_starts(&agent, 1);
    let names = docker(&agent, "container inspect -f {{.Name}} mydb shop_db.1 shop-db-1");
    assert_eq!(names, "/mydb\n/mydb\n/mydb");
    assert_eq!(docker(&agent, "ps -f name=^shop_db.1$ --format {{.Names}}"), "mydb");
    let id = docker(&agent, "ps -q -f name=^/mydb$");

    docker(&agent, "stop -t 60 mydb");
    agent.docker().must_fail(&["create", "--name=mydb", "busybox", "true"], "already in use");
    agent.docker().must_fail(&["rm", "mydb"], "managed by the cluster");
    agent.kill("-9");
    agent.restart();
    let services = || agent.must(&["service", "ls"]);
    until("the stop is reported", services, |all| all.contains("0/1 (1 stopped)"));
    assert_eq!(state(&agent, "mydb"), "exited");
    assert_eq!(agent.docker().request("POST", "/containers/mydb/stop", "").0, 304);
    docker(&agent, &format!("start {id}"));
    await_starts(&agent, 2);

    // Watchtower sends the stop signal, forces a removal and gives up if that fails.
    docker(&agent, "kill -s TERM mydb");
    until("the container has exited", || state(&agent, "mydb"), |state| state == "exited");
    agent.docker().must_fail(&["rm", "-f", "mydb"], "started again");
    await_starts(&agent, 3);
    assert_eq!(docker(&agent, "ps -aq"), id);

    docker(&agent, "kill mydb");
    until("the stop is reported", services, |all| all.contains("0/1 (1 stopped)"));
    agent.must(&deploy);
    await_starts(&agent, 4);
    assert_eq!(docker(&agent, "exec mydb grep -c up /starts"), "4");
    assert_eq!(docker(&agent, "ps -a -f name=mydb --format {{.State}}"), "running");
}
