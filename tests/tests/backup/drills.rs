//! Rehearses a recovery beside a running cluster, and then replaces that cluster.

use std::fs;
use std::time::Duration;

use shoal_tests::{Agent, HttpReceiver, TestCluster, serial_guard, skip, until};

use super::volume_backups::{assert_fails, ctl, deploy, in_volume};

const COMPOSE: &str = "
x-base: &base {image: busybox, command: sleep 1000, stop_grace_period: 0s}
services:
  db:
    <<: *base
    volumes: ['data:/data', 'cache:/cache']
    deploy: {placement: {constraints: [node.role==worker]}}
  web:
    <<: *base
    command: httpd -f -p 80 -h /up
    ports: ['8080:80']
    volumes: ['./up:/up', './conf:/conf:ro']
    depends_on: [db]
  probe: {<<: *base, network_mode: host, privileged: true, cap_add: [SYS_ADMIN],
    volumes: [{type: bind, source: /tmp, target: /host, x-shoal-backup: false}]}
volumes: {data: {}, cache: {x-shoal-backup: false}}
";

fn shell(agent: &Agent, service: &str, script: &str) -> String {
    agent.must(&["exec", service, "sh", "-c", script])
}

#[test]
#[ignore = "make acceptance"]
fn drill_leaves_production_alone_and_resume_replaces_it() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let (m1, outside) = (&cluster.managers[0], cluster.switch.host(8));
    let _server = outside.start("python3", &["-m", "http.server", "9000"]);
    let url = format!("http://{}:9000", outside.address());
    // All hosts see this directory, as they would a network filesystem.
    let dir = m1.dir().display().to_string();
    fs::create_dir(format!("{dir}/backups")).unwrap();
    _ = m1.file("conf", "setting");
    ctl(m1, 0, &format!("stack deploy -f {} --monitor 0s app", m1.file("app.yml", COMPOSE)));
    in_volume(m1, "echo old >f");
    shell(m1, "app_web", "echo upload >/up/f");
    ctl(m1, 0, "cluster update --autolock=true");
    ctl(m1, 0, &format!("backup policy set {dir}/backups"));
    ctl(m1, 0, "backup run");
    let late = "{services: {db: {image: busybox, command: sleep 1000, stop_grace_period: 0s, volumes: ['d:/d']}}, volumes: {d: {}}}";
    ctl(m1, 0, &format!("stack deploy -f {} --monitor 0s late", m1.file("late.yml", late)));
    shell(m1, "late_db", "echo late >/d/f");
    ctl(m1, 0, "stack clone late stage --start");
    ctl(m1, 0, "stack backup late");
    in_volume(m1, "echo newest >f");
    ctl(m1, 0, "volume backup app_data");
    let key = m1.file("key", &ctl(m1, 0, "backup key").stdout);

    let mut spare = Agent::on(cluster.switch.host(9), &["--name", "m1"]);
    spare.restart();
    assert_fails(&spare, &format!("cluster restore {dir}/backups"), "recovery key");
    ctl(&spare, 0, &format!("cluster restore {dir}/backups --recovery-key-file {key} --at 0s"));
    ctl(&spare, 0, &format!("cluster restore {dir}/backups --recovery-key-file {key}"));
    assert!(ctl(&spare, 1, "status").stdout.contains("nothing runs"));
    assert_fails(&spare, "cluster resume", "of the original cluster is running");
    assert_ne!(spare.ctl(&["exec", "app_db", "true"]).code, 0);
    assert_eq!(ctl(&spare, 0, "ps -q").stdout, "");

    assert!(
        ctl(&spare, 0, "cluster drill --snapshots newest")
            .stderr
            .contains("app_probe: cap_add, privileged, network_mode")
    );
    assert_eq!(shell(&spare, "app_probe", "touch /host || echo denied"), "denied\n");
    assert_fails(&spare, &format!("cluster restore {dir}/backups"), "data of a drill");
    assert_eq!(in_volume(&spare, "cat f; echo drill >f; wget -qO- web/f"), "newest\nupload\n");
    assert_eq!(shell(&spare, "app_web", "cat /conf; echo drill >/up/f"), "setting");
    let published = format!("http://{}:8080/f", spare.host.address());
    assert_eq!(outside.run("curl", &["-sm5", &published]).trim(), "drill");
    let call = format!("timeout 1 wget -qO/dev/null {url} && echo reached; true");
    for service in ["app_web", "app_probe"] {
        assert_eq!(shell(&spare, service, &call), "");
    }
    assert_fails(&spare, "backup run", "ctl cluster resume");
    assert!(ctl(&spare, 1, "status").stdout.contains("Alerts:    none"));
    assert_eq!(shell(m1, "app_web", "cat /up/f"), "upload\n");
    assert_eq!(in_volume(m1, "cat f"), "newest\n");

    cluster.workers[0].kill("-9");
    cluster.managers[0].kill("-9");
    fs::remove_dir_all(format!("{dir}/up")).unwrap();
    fs::remove_file(format!("{dir}/conf")).unwrap();
    assert!(spare.dir().join("data/drill").exists());
    ctl(&spare, 0, "cluster resume");
    assert_eq!(in_volume(&spare, "cat f"), "newest\n");
    assert!(!spare.dir().join("data/drill").exists());
    assert_eq!(shell(&spare, "app_web", "cat /up/f /conf"), "upload\nsetting");
    assert_eq!(shell(&spare, "app_web", &call), "reached\n");
    assert_eq!(ctl(&spare, 0, "node ls --format {{.Hostname}}").stdout, "m1\n");
    assert_eq!(shell(&spare, "late_db", "cat /d/f"), "late\n");
    ctl(&spare, 0, "backup run");
    assert!(ctl(&spare, 0, "status").stdout.contains("1 stopped"));
}

#[test]
#[ignore = "make acceptance"]
fn restored_file_neither_replaces_snapshots_nor_sends_alerts() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let original = Agent::start();
    original.import_busybox();
    let dir = original.dir().display().to_string();
    deploy(&original, &dir, "keep: {daily: 7}");
    in_volume(&original, "echo production >f");
    ctl(&original, 0, "volume backup app_data");
    ctl(&original, 0, "notify add ops http://127.0.0.1:9000/hook");
    deploy(&original, &dir, "keep: {daily: 7}, schedule: '* * * * *'");
    let file = format!("{dir}/cluster.backup");
    let key = original.back_up_cluster(&file);
    deploy(&original, &dir, "keep: {daily: 7}, schedule: '@yearly'");

    let mut spare = Agent::on(
        shoal_tests::Host::new(),
        &["--name", "spare", "--restore", &file, "--recovery-key", &key],
    );
    let receiver = HttpReceiver::default();
    receiver.listen(&spare.host, 9000);
    spare.restart();
    spare.import_busybox();
    until("the old node is down", || spare.ctl(&["status"]), |it| it.stdout.contains("is down"));
    ctl(&spare, 0, "volume restore app_data --force");
    in_volume(&spare, "echo drill >f");
    let snapshots = || ctl(&original, 0, "volume snapshots -q app_data").stdout;
    let before = snapshots();
    // The schedule is due once in this time.
    std::thread::sleep(Duration::from_secs(65));
    assert_eq!(snapshots(), before);
    ctl(&spare, 0, "cluster drill");
    assert_eq!(in_volume(&spare, "cat f"), "production\n");
    assert!(receiver.requests("/hook").is_empty());
}

#[test]
#[ignore = "make acceptance"]
fn data_of_a_later_deploy_is_not_restored_under_the_earlier_revision() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let original = Agent::start();
    original.import_busybox();
    let dir = original.dir().display().to_string();
    let release = |version: u32| {
        let text = format!(
            "services: {{db: {{image: busybox, init: true, command: sleep 100{version}, \
             volumes: ['data:/data']}}}}\n\
             volumes: {{data: {{x-shoal-backup: {{schedule: '@yearly'}}}}}}"
        );
        ctl(&original, 0, &format!("stack deploy -f {} app", original.file("app.yml", &text)));
        in_volume(&original, &format!("echo {version} >schema"));
    };
    let key = original.file("key", &ctl(&original, 0, &format!("backup policy set {dir}")).stdout);
    release(1);
    ctl(&original, 0, "backup run");
    release(2);
    ctl(&original, 0, "volume backup app_data");

    let spare = Agent::start();
    let restore = format!("cluster restore {dir} --recovery-key-file {key}");
    ctl(&spare, 0, &restore);
    assert_fails(
        &spare,
        "cluster drill --snapshots newest",
        "after a deploy that the backup lacks",
    );
    ctl(&spare, 0, "cluster drill");
    assert_eq!(in_volume(&spare, "cat schema"), "1\n");
}
