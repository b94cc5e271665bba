//! Data in an image's `VOLUME` is kept, although the compose file does not mention it.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::project::*;

const FILE: &str = "/db/data/rows";

/// Builds the image `db`, whose `VOLUME` has a file of its own.
fn build_image(agent: &Agent) {
    let seed = "RUN mkdir -p /db/data && echo seed >/db/data/seed && chown 5:6 /db/data";
    write_file(agent, "db/Dockerfile", &format!("FROM busybox\n{seed}\nVOLUME /db/data"));
    ctl(agent, "build -q -t db /srv/t/db");
}

/// Writes a compose file whose services have the image `db` and these `volumes`.
fn describe(agent: &Agent, services: &[(&str, &str)]) {
    let mut text = "volumes: {above: , at: , below: , beside: }\nservices:\n".to_owned();
    for (name, volumes) in services {
        let base = "image: db, command: sleep 1000, network_mode: none, stop_grace_period: 0s";
        text += &format!("  {name}: {{{base}, restart: always, volumes: [{volumes}]}}\n");
    }
    write_file(agent, "compose.yml", &text);
}

#[test]
fn only_a_task_with_written_data_waits_for_its_node() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 1);
    let (m1, w1) = (&cluster.managers[0], &cluster.workers[0]);
    build_image(m1);
    let disposable = "{type: volume, target: /db/data, x-shoal-disposable: true}";
    describe(m1, &[("db", ""), ("spare", ""), ("idle", ""), ("cache", disposable)]);
    ctl(m1, "node update --availability pause m1");
    ctl(m1, DEPLOY);
    ctl(m1, "node update --availability active m1");
    ["t_db", "t_spare", "t_cache"].iter().for_each(|task| write(m1, task, FILE, "live"));
    expect_written(m1, 2);

    cluster.switch.plug(2, false);
    expect_node(m1, "w1", "Down");
    expect(m1, "t_idle", "/db/data/seed", "seed\n");
    expect(m1, "t_cache", FILE, "");
    expect_pending(m1, "t_db", &["w1", "ctl volume reset", disposable]);

    let format = "{{.Users}} {{.Name}}";
    let listed = m1.must(&["volume", "ls", "--all-nodes", "--format", format]);
    let spare = listed.lines().find_map(|line| line.strip_prefix("t_spare ")).unwrap();
    ctl(m1, &format!("volume reset --force {spare}"));
    expect(m1, "t_spare", FILE, "");

    cluster.switch.plug(2, true);
    expect(m1, "t_db", FILE, "live");
    ctl(m1, "stack rm t");
    until("the tasks are gone", || ctl(w1, "ps -aq").stdout, String::is_empty);
    ctl(m1, "volume prune -f --all-nodes");
    ctl(m1, DEPLOY);
    expect(m1, "t_db", FILE, "live");
    let left = ctl(w1, &format!("run --rm -v {spare}:/db/data busybox cat {FILE}"));
    assert_eq!(left.stdout, "live");

    ctl(m1, "stack rm -v --force t");
    let volumes = || ctl(m1, "volume ls --all-nodes -q").stdout;
    until("no volume is left", volumes, String::is_empty);
}

#[test]
fn mount_that_misses_the_volume_of_the_image_loses_nothing() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    build_image(m1);
    let mounts = [
        ("above", "'above:/db'"),
        ("at", "'at:/db/data'"),
        ("below", "'below:/db/data/base'"),
        ("beside", "'beside:/db/other'"),
    ];
    let tasks = mounts.map(|(name, _)| format!("t_{name}"));
    let append = |text: &str| {
        let script = format!("mkdir -p /db/data/base && printf {text} >>/db/data/base/rows");
        tasks.iter().for_each(|task| drop(m1.must(&["exec", task, "sh", "-c", &script])));
    };
    let expect_all =
        |text| tasks.iter().for_each(|task| expect(m1, task, "/db/data/base/rows", text));

    describe(m1, &mounts.map(|(name, _)| (name, "")));
    ctl(m1, DEPLOY);
    append("1");
    expect_written(m1, 4);

    describe(m1, &mounts);
    ctl(m1, DEPLOY);
    expect_all("1");
    append("2");
    for (volume, path) in [("above", "data/base/rows"), ("at", "base/rows"), ("below", "rows")] {
        assert_eq!(
            ctl(m1, &format!("run --rm -v t_{volume}:/v busybox cat /v/{path}")).stdout,
            "12"
        );
    }
    assert_eq!(ctl(m1, "exec t_at stat -c %u:%g /db/data").stdout, "5:6\n");
    assert_eq!(ctl(m1, "run --rm --like t_above cat /db/data/base/rows").stdout, "12");

    ctl(m1, "stack rollback t");
    expect_all("12");
    append("3");
    ctl(m1, "stack rm t");
    ctl(m1, DEPLOY);
    expect_all("123");
}
