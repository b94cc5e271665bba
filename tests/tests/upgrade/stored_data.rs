//! Data directories and backups of other versions. tests/fixtures holds one archive for each
//! protocol version, which scripts/freeze-formats.sh writes.

use std::fs;
use std::path::Path;
use std::process::Command;

use shoal_core::store::Change;
use shoal_manager::state_file::{self, Backup};
use shoal_proto::{OLDEST_DATA_VERSION, PROTOCOL_VERSION};
use shoal_tests::{Agent, Host, Output, serial_guard, skip, until};

use super::must;

const NAME: [&str; 2] = ["--name", "stored"];
const TAR: &str =
    "tar --xattrs --xattrs-include='trusted.*' --xattrs-include='user.*' --numeric-owner";

/// Commands that store what protocol version 11 has added. The Git source precedes the deployer,
/// whose existence would make its grants need `--trust-edits`.
const WRITES_SINCE_11: [&str; 6] = [
    "service create --detach --name limited --schedule @yearly --job-timeout 1h \
     --mount type=bind,source=/bin/busybox,target=/busybox,readonly stored:1 /busybox true",
    "stack deploy --detach --git http://127.0.0.1:1/site.git --domain site.lan:80 \
     --fetch-limit 2g --build-constraint node.role==worker --grant docker-socket site",
    "stack source suspend site",
    "token create --role viewer --stack app narrow",
    "token create --role deployer --grant constraint=node.role==worker placed",
    "cluster update --template-catalog https://git.lan/templates.git",
];

/// Commands that read those objects, each with a part of its output.
const READS_SINCE_11: [(&str, &str); 6] = [
    ("service inspect app_checked", "80/ready"),
    ("service inspect --format api limited", "3600s"),
    ("stack source inspect site", "Fetch limit: 2GiB"),
    ("stack source inspect site", "site.lan:80"),
    ("token ls", "constraint=node.role==worker"),
    ("cluster inspect", "https://git.lan/templates.git"),
];

fn fixture(version: u32) -> String {
    format!("{}/fixtures/data-{version}.tar.gz", env!("CARGO_MANIFEST_DIR"))
}

fn shell(dir: &Path, script: &str) -> String {
    let output = Output::of(Command::new("sh").args(["-ec", script]).current_dir(dir));
    assert_eq!(output.code, 0, "{script}: {output:?}");
    output.stdout
}

/// Prepares an agent whose directory holds `data` and `backup` of the given version.
fn unpack(version: u32) -> Agent {
    let agent = Agent::on(Host::new(), &NAME);
    shell(agent.dir(), &format!("{TAR} -xzpf '{}'", fixture(version)));
    agent
}

fn until_output(agent: &Agent, line: &str, expected: &str) {
    let args = Vec::from_iter(line.split(' '));
    until(line, || agent.ctl(&args), |output| output.stdout.contains(expected));
}

fn check_cluster_state(agent: &Agent) {
    until_output(agent, "status", &format!("(protocol {PROTOCOL_VERSION})"));
    until_output(agent, "service inspect app_db", "GREETING=hello");
    until_output(agent, "stack history app", "deployed");
    until_output(agent, "node inspect stored", "rack-7");
    until_output(agent, "token ls", "robot");
    until_output(agent, "ingress ls", "stored.lan");
}

#[test]
fn data_of_every_release_is_usable() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    // The current version has no archive until its release.
    let is_frozen = Path::new(&fixture(PROTOCOL_VERSION)).exists();
    for version in OLDEST_DATA_VERSION..PROTOCOL_VERSION + u32::from(is_frozen) {
        let mut agent = unpack(version);
        agent.restart();
        assert_eq!(shell(agent.dir(), "cat data/format"), format!("{PROTOCOL_VERSION}\n"));
        check_cluster_state(&agent);
        if version >= 11 {
            for (line, expected) in READS_SINCE_11 {
                until_output(&agent, line, expected);
            }
        }
        until_output(&agent, "logs single", "run\n");
        // The stored image has the platform of the host that wrote it.
        if cfg!(target_arch = "x86_64") {
            let read =
                "exec app_db.1 /busybox cat /image /data/file /run/secrets/password /settings";
            until_output(&agent, read, "image\nimage\nsecret\nconfig\n");
            assert_eq!(must(&agent, "start -a single"), "run\nrun\n", "the writable layer is kept");
        }
        let backup = Backup::open(&fs::read(agent.dir().join("backup")).unwrap(), None).unwrap();
        assert!(backup.store.service_by_name("app_db").is_some());
    }
}

#[test]
fn unsupported_data_is_refused_and_untouched() {
    if skip() {
        return;
    }
    let agent = unpack(OLDEST_DATA_VERSION);
    for (version, reason) in
        [(PROTOCOL_VERSION + 1, "newer version"), (OLDEST_DATA_VERSION - 1, "too old")]
    {
        shell(agent.dir(), &format!("echo {version} >data/format"));
        let listing = || shell(agent.dir(), "find data -printf '%p %s %C@\\n' | sort");
        let before = listing();
        let output = Output::of(&mut agent.command());
        assert!(output.code == 1 && output.stderr.contains(reason), "{output:?}");
        assert_eq!(listing(), before);
    }
}

#[test]
fn older_cluster_state_is_activated_and_newer_state_is_refused() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let stored = unpack(OLDEST_DATA_VERSION);
    let file = stored.dir().join("backup");
    let store = Backup::open(&fs::read(&file).unwrap(), None).unwrap().store;
    let restoring = |protocol| {
        let mut store = store.clone();
        let mut cluster = (**store.cluster().unwrap()).clone();
        cluster.state.protocol = protocol;
        let change = Change::Put { expected: cluster.meta.version, object: cluster.into() };
        store.apply(store.version() + 1, vec![change]).unwrap();
        fs::write(&file, state_file::encode(&store)).unwrap();
        Agent::on(Host::new(), &["--name", "restored", "--restore", file.to_str().unwrap()])
    };
    let output = Output::of(&mut restoring(PROTOCOL_VERSION + 1).command());
    assert!(output.code == 1 && output.stderr.contains("upgrade Shoal"), "{output:?}");
    let mut agent = restoring(OLDEST_DATA_VERSION);
    agent.restart();
    check_cluster_state(&agent);
    // Removing the stack at the end would wait for the node in the backup.
    agent.kill("-INT");
}

#[test]
#[ignore = "scripts/freeze-formats.sh"]
fn write_fixture() {
    if std::env::var_os("SHOAL_BLESS").is_none() {
        return shoal_prereq::skip("SHOAL_BLESS is not set");
    }
    let mut agent = Agent::on(Host::new(), &NAME);
    let dir = agent.dir().to_owned();
    // The node certificate is expired from the first day, so the tests do not change as it ages.
    agent.set_environment(&[
        ("LD_PRELOAD", shell(&dir, "ls /usr/lib/*/faketime/libfaketimeMT.so.1").trim()),
        ("FAKETIME", "-2y"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("NO_FAKE_STAT", "1"),
    ]);
    agent.restart();
    // The tests must also pass on hosts without WireGuard.
    must(&agent, "cluster update --encryption off --node-down-after 5m");
    shell(
        &dir,
        "echo image >image; tar -cf image.tar image; echo secret >password; echo config >settings",
    );
    must(&agent, &format!("image import {}/image.tar stored:1", dir.display()));
    let stack = agent.file("app.yml", include_str!("stored_data.yml"));
    must(&agent, &format!("stack deploy -f {stack} app"));
    must(&agent, "exec app_db.1 /busybox cp /image /data/file");
    let run = "run --name single -v /bin/busybox:/busybox:ro stored:1 /busybox sh -c";
    agent.must(&Vec::from_iter(run.split(' ').chain(["echo run >>/runs; /busybox cat /runs"])));

    // A forced recovery writes a Raft snapshot. The later changes are only in the log.
    agent.kill("-INT");
    agent.set_flags(&[NAME[0], NAME[1], "--force-new-cluster"]);
    agent.restart();
    must(&agent, "node update --label-add place=rack-7 stored");
    must(&agent, "token create --role viewer robot");
    for line in WRITES_SINCE_11 {
        must(&agent, line);
    }
    must(&agent, &format!("cluster backup {}/backup", dir.display()));
    agent.kill("-INT");
    shell(&dir, &format!("{TAR} --sort=name -czf '{}' data backup", fixture(PROTOCOL_VERSION)));
}
