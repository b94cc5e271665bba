//! Backups and restores with the real restic and a repository in a directory.

use std::fs;
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use shoal_tests::{Agent, Output, serial_guard, skip, until};

pub(crate) const PASSWORD: &str = "correct-horse";

/// Runs `ctl` with the space-separated arguments in `line` and checks its exit code.
#[track_caller]
pub(crate) fn ctl(agent: &Agent, code: i32, line: &str) -> Output {
    agent.expect_exit(code, &line.split(' ').collect::<Vec<_>>())
}

/// Asserts that a command fails with a message that contains `expected`.
#[track_caller]
pub(crate) fn assert_fails(agent: &Agent, line: &str, expected: &str) {
    let message = ctl(agent, 1, line).stderr;
    assert!(message.contains(expected), "expected {expected:?} from {line:?}: {message}");
}

/// Deploys the service `app_db` with the volume `app_data`, which has the given backup settings.
pub(crate) fn deploy(agent: &Agent, repository: &str, settings: &str) {
    let text = format!(
        "services: {{db: {{image: busybox, command: sleep 1000, stop_grace_period: 0s, volumes: ['data:/data']}}}}\n\
         volumes: {{data: {{x-shoal-backup: {{repository: '{repository}', password_secret: key, {settings}}}}}}}\n\
         secrets: {{key: {{file: {}}}}}",
        agent.file("password", PASSWORD)
    );
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", &text), "app"]);
}

/// Runs a script in the volume as soon as the service is running, and returns its output.
pub(crate) fn in_volume(agent: &Agent, script: &str) -> String {
    let exec = |script| agent.ctl(&["exec", "-w", "/data", "app_db", "sh", "-ec", script]);
    until("the service is running", || exec("true"), |done| done.code == 0);
    let done = exec(script);
    assert_eq!(done.code, 0, "{done:?}");
    done.stdout
}

/// Waits until the agent runs restic with `argument`, and returns the process's /proc directory.
pub(crate) fn helper_of(agent: &Agent, argument: &str) -> PathBuf {
    let scratch = format!("{}/data/backup/", agent.dir().file_name().unwrap().display());
    let has = |dir: &Path, file, text: &str| {
        fs::read_to_string(dir.join(file)).is_ok_and(|all| all.contains(text))
    };
    let find = || {
        let mut all = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
        all.find(|dir| has(dir, "cmdline", argument) && has(dir, "mountinfo", &scratch))
    };
    until("restic is running", find, Option::is_some).unwrap()
}

#[test]
fn files_and_dumps_are_restored_and_failures_are_reported() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = agent.dir().join("backups").display().to_string();
    deploy(&agent, &repository, "stop: true");
    assert_fails(&agent, "volume backup app_data", "does not exist; create or mount it");
    assert_fails(&agent, "secret rm app_key", "backups of volume app_data");
    fs::create_dir(&repository).unwrap();

    in_volume(&agent, "echo saved >a; ln a b; ln -s /etc c; chown -h 7:8 . a c; chmod 4750 . a");
    let describe = "cat a; stat -c '%N %u:%g %a %h' . *";
    let saved = in_volume(&agent, describe);
    let files = ctl(&agent, 0, "volume backup app_data").stdout;
    in_volume(&agent, "echo newer >a; touch d");
    assert_fails(&agent, "volume restore app_data", "--force");
    assert_fails(&agent, "volume restore app_data", " was taken ");
    ctl(&agent, 0, "volume restore app_data --force");
    assert_eq!(in_volume(&agent, describe), saved);
    let volumes = fs::read_dir(agent.dir().join("data/volumes")).unwrap();
    let mut copies =
        volumes.flat_map(|entry| fs::read_to_string(entry.unwrap().path().join("_data/a")));
    assert!(copies.any(|text| text == "newer\n"), "the replaced data should be kept");

    deploy(&agent, &repository, "dump: cat /data/a /data/rest");
    assert_fails(&agent, "volume backup app_data", "/data/rest");
    let listed = ctl(&agent, 0, "volume ls --all-nodes");
    assert!(listed.stdout.contains("failed") && listed.stderr.contains("/data/rest"), "{listed:?}");
    let list = || ctl(&agent, 0, "events --since 1h --until 0s").stdout;
    let events =
        until("the failure is an event", list, |events| events.contains("volume backup_failed"));
    in_volume(&agent, "echo rest >rest");
    let dump = ctl(&agent, 0, "volume backup app_data").stdout;
    assert_eq!(ctl(&agent, 0, "volume snapshots -q app_data").stdout, files + &dump);
    assert_fails(&agent, "volume restore app_data --force", "is a dump");
    ctl(&agent, 0, "volume restore app_data --as sql");
    assert_eq!(
        ctl(&agent, 0, "run --rm -v sql:/sql busybox cat /sql/dump").stdout,
        "saved\nrest\n"
    );

    let records = ctl(&agent, 0, "volume ls --all-nodes --format api").stdout;
    assert!(![records, events, agent.log()].concat().contains(PASSWORD));
}

/// Replaces the repository's key file by a copy for which scrypt needs `mebibytes`, and moves the
/// original to `real-key`. Returns the original's former path.
fn forge_key(repository: &Path, mebibytes: u64) -> PathBuf {
    let real = fs::read_dir(repository.join("keys")).unwrap().next().unwrap().unwrap().path();
    let mut key: serde_json::Value = serde_json::from_slice(&fs::read(&real).unwrap()).unwrap();
    // scrypt needs 128 * N * r bytes (RFC 7914).
    key["N"] = (1 << 20).into();
    key["r"] = (mebibytes / 128).into();
    key["p"] = 1.into();

    // A directory is listed in any order, so the real key must not be found first.
    fs::rename(&real, repository.join("real-key")).unwrap();
    let text = key.to_string();
    fs::write(real.with_file_name(hex::encode(digest(&SHA256, text.as_bytes()))), text).unwrap();
    real
}

#[test]
fn forged_key_file_fails_the_operation_within_the_memory_limit() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.write_config("helper-memory = \"256m\"\n");
    agent.restart();
    agent.import_busybox();
    let repository = agent.dir().join("backups");
    fs::create_dir(&repository).unwrap();
    deploy(&agent, &repository.display().to_string(), "stop: false");
    in_volume(&agent, "echo saved >a");
    let snapshot = ctl(&agent, 0, "volume backup app_data").stdout;

    // The cgroup stops the smaller allocation, and the resource limit refuses the larger one.
    let repository = repository.join("app_data");
    for (mebibytes, command) in [(512, "snapshots"), (1920, "backup")] {
        let real = forge_key(&repository, mebibytes);
        let expected = "needs more than 256MiB of memory; to double the limit, set helper-memory";
        assert_fails(&agent, &format!("volume {command} app_data"), expected);

        fs::remove_dir_all(repository.join("keys")).unwrap();
        fs::create_dir(repository.join("keys")).unwrap();
        fs::rename(repository.join("real-key"), real).unwrap();
    }
    assert_eq!(ctl(&agent, 0, "volume snapshots -q app_data").stdout, snapshot);
}
