//! Data has one writer at a time, and a new host path is used on the node that has its data.

use std::fs;

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::project::*;

/// Logs its start and its end in `/data/log`, and takes two seconds to stop.
const SERVER: &str = "[sh, -c, 'trap \"sleep 2; echo -n - >>/data/log; exit\" TERM; \
                      echo -n + >>/data/log; while :; do sleep 0.1; done']";

/// Creates the image `db`, which is busybox with `VOLUME /data`.
fn create_image(agent: &Agent) {
    ctl(agent, "create --name base busybox");
    agent.must(&["commit", "--change", "VOLUME /data", "base", "db"]);
}

/// Writes a compose file with one [`SERVER`], whose update order is start-first.
fn compose_server(agent: &Agent, name: &str, image: &str, keys: &str) {
    let text = format!(
        "volumes: {{data: {{}}}}
services:
  {name}:
    image: {image}
    command: {SERVER}
    network_mode: none
    deploy: {{update_config: {{order: start-first, monitor: 0s}}}}
    {}
",
        keys.replace('\n', "\n    ")
    );
    write_file(agent, "compose.yml", &text);
}

#[test]
fn next_service_waits_until_the_writer_has_stopped() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    let mount = "volumes: [data:/data]";
    ctl(m1, "create --name base busybox");
    ctl(m1, "commit base other");

    compose_server(m1, "db", "busybox", mount);
    ctl(m1, DEPLOY);
    compose_server(m1, "gis", "other", mount);
    ctl(m1, DEPLOY);
    expect(m1, "t_gis", "/data/log", "+-+");

    ctl(m1, "stack rollback t");
    expect(m1, "t_db", "/data/log", "+-+-+");

    ctl(m1, "service rm -d t_db");
    compose_server(m1, "third", "other", mount);
    ctl(m1, DEPLOY);
    expect(m1, "t_third", "/data/log", "+-+-+-+");

    // Without a VOLUME, the mount keeps the order start-first.
    ctl(m1, "service update --force t_third");
    expect(m1, "t_third", "/data/log", "+-+-+-++-");
}

#[test]
fn image_volume_admits_one_writer() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    create_image(m1);

    for mounts in ["[]", "[data:/data]", "[./data:/data]"] {
        let keys = |version| format!("volumes: {mounts}\nenvironment: [VERSION={version}]");
        compose_server(m1, "db", "db", &keys(1));
        ctl(m1, DEPLOY);
        compose_server(m1, "db", "db", &keys(2));
        let plan = ctl(m1, "stack plan -f /srv/t/compose.yml t");
        let shown = format!("{}{}", plan.stdout, plan.stderr);
        assert!(shown.contains("stop-first instead of start-first"), "{mounts}: {shown}");
        ctl(m1, DEPLOY);
        expect(m1, "t_db", "/data/log", "+-+");

        if mounts != "[]" {
            refused(m1, "service scale t_db=2", &["x-shoal-replicas: shared"]);
            ctl(m1, "service scale --volume-replicas shared t_db=2");
            expect(m1, "t_db.2", "/data/log", "+-++");
        }
        ctl(m1, "stack rm -v --force t");
    }
}

#[test]
fn new_host_path_is_used_where_it_has_data() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 2);
    let m1 = &cluster.managers[0];
    let [w1, w2] = [&cluster.workers[0], &cluster.workers[1]];
    write_file(w2, "one/f", "w2");
    fs::create_dir_all(m1.host_path("/srv/t/one")).unwrap();
    write_file(w1, "two/f", "w1");
    write_file(w2, "two/f", "w2");

    let create = |name: &str| {
        format!(
            "service create -q --name {name} --stop-grace-period 0s \
             --mount type=bind,src=/srv/t/{name},dst=/d busybox sleep 1000"
        )
    };
    ctl(m1, &create("one"));
    expect(m1, "one", "/d/f", "w2");

    refused(m1, &create("two"), &["/srv/t/two has data on w1, w2"]);
    write_file(m1, "two/f", "m1");
    ctl(m1, &create("two"));
    expect(m1, "two", "/d/f", "m1");

    fs::create_dir_all(w1.host_path("/srv/db")).unwrap();
    fs::write(w1.host_path("/srv/db/f"), "w1").unwrap();
    compose(m1, &[("db", 1, "/srv/db:/d")], "");
    ctl(m1, DEPLOY);
    expect(m1, "t_db", "/d/f", "w1");
}

#[test]
fn only_writer_on_shared_storage_waits_for_its_node() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let m1 = &cluster.managers[0];
    ctl(m1, "cluster update --node-down-after 2s");
    ctl(m1, "node update --availability pause m1");
    let log = m1.file("log", "");
    let text = format!(
        "services:
  db:
    image: busybox
    command: {SERVER}
    network_mode: none
    volumes: [{{type: bind, source: {log}, target: /data/log, x-shoal-shared: true}}]
"
    );
    fs::create_dir_all(m1.dir().join("project")).unwrap();
    ctl(m1, &format!("stack deploy -f {} --monitor 0s t", m1.file("project/t.yml", &text)));
    ctl(m1, "node update --availability active m1");

    cluster.switch.plug(2, false);
    let tasks = || ctl(m1, "stack ps --no-trunc t").stdout;
    until("the replacement waits", tasks, |tasks| {
        tasks.contains("may still write to shared storage")
    });
    let read = || fs::read_to_string(&log).unwrap();
    assert_eq!(read(), "+");

    cluster.switch.plug(2, true);
    until("the replacement has started", read, |log| log.len() >= 3);
    assert_eq!(read(), "+-+");
}
