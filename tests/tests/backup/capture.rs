//! The volumes of a service are backed up as of one instant.

use std::fs;
use std::process::Command;

use shoal_tests::{Agent, serial_guard, skip};

use super::volume_backups::{PASSWORD, ctl, in_volume};

#[test]
fn busy_volumes_of_a_service_are_captured_at_one_instant() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = agent.dir().join("backups");
    fs::create_dir(&repository).unwrap();
    let text = format!(
        "services: {{db: {{image: busybox, stop_grace_period: 0s, volumes: ['data:/data', 'wal:/wal'], \
         command: sh -c 'while usleep 2000; do echo >>/data/a; echo >>/wal/a; done'}}}}\n\
         volumes: {{data: &both {{x-shoal-backup: {{repository: {}, password_secret: key}}}}, wal: *both}}\n\
         secrets: {{key: {{file: {}}}}}",
        repository.display(),
        agent.file("password", PASSWORD)
    );
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", &text), "app"]);
    // These files are copied between the two busy files.
    in_volume(&agent, "seq 500 | sed s/^/b/ | xargs touch");
    let tasks = agent.running("app");
    let done = ctl(&agent, 0, "volume backup app_data");
    assert!(!done.stderr.contains("warning"), "{done:?}");

    let [data, wal] = ["app_data", "app_wal"].map(|name| {
        let mut restic = Command::new("restic");
        restic.env("RESTIC_PASSWORD", PASSWORD).env("RESTIC_REPOSITORY", repository.join(name));
        restic.args(["--no-cache", "--no-lock", "dump", "latest", "/data/a"]);
        restic.output().unwrap().stdout.len()
    });
    assert!(wal > 0 && (wal..=wal + 1).contains(&data), "{data} and {wal} writes");
    assert!(in_volume(&agent, "cat a").len() > data);
    assert_eq!(agent.running("app"), tasks);

    let copies = || fs::read_dir(agent.dir().join("data/captures")).unwrap().count();
    ctl(&agent, 0, "system prune --force");
    assert_eq!(copies(), 0);
}
