//! Updates wait for a backup's dump, and a canceled backup is no failure.

use std::fs;
use std::thread::scope;

use shoal_tests::{Agent, serial_guard, skip, until};

use crate::backup::volume_backups::{ctl, deploy, in_volume};

/// A dump command that lasts until the file `finish` exists, or for a minute if the test fails.
const DUMP: &str = "touch /data/dumping; \
    for try in $(seq 600); do rm /data/finish && break; sleep 0.1; done; echo rows";

fn wait_for_dump(agent: &Agent) {
    in_volume(agent, "until rm dumping; do sleep 0.1; done");
}

#[test]
fn update_waits_for_a_dump_and_a_cancel_records_no_failure() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = agent.dir().join("backups").display().to_string();
    fs::create_dir(&repository).unwrap();
    deploy(&agent, &repository, "dump: sh /data/dump.sh");
    in_volume(&agent, &format!("echo '{DUMP}' >dump.sh"));

    scope(|threads| {
        let backup = threads.spawn(|| ctl(&agent, 0, "volume backup app_data"));
        wait_for_dump(&agent);
        let update = threads.spawn(|| ctl(&agent, 0, "service update --force app_db"));
        let list = || ctl(&agent, 0, "operation ls -q").stdout;
        until("the update waits", list, |ids| ids.contains("update-"));

        in_volume(&agent, "touch finish");
        backup.join().unwrap();
        let updated = update.join().unwrap();
        assert!(updated.stderr.contains("the backup of volume app_data"), "{updated:?}");
    });

    scope(|threads| {
        let backup = threads.spawn(|| ctl(&agent, 1, "volume backup app_data"));
        wait_for_dump(&agent);
        ctl(&agent, 0, "volume cancel app_data");
        let canceled = backup.join().unwrap();
        assert!(canceled.stderr.contains("canceled by"), "{canceled:?}");
    });
    let listed = ctl(&agent, 0, "volume ls --all-nodes");
    assert!(!listed.stdout.contains("failed"), "{listed:?}");

    ctl(&agent, 0, "volume restore app_data --as sql");
    assert_eq!(ctl(&agent, 0, "run --rm -v sql:/sql busybox cat /sql/dump").stdout, "rows\n");
}
