//! A backup's secrets and files give a deployer no way to run a program on a node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use shoal_tests::{Agent, TestCluster, binary, serial_guard, skip, until};

use super::volume_backups::{PASSWORD, ctl, deploy, helper_of, in_volume};
use crate::access::deployer::TokenUser;

const REPOSITORY: &str = "s3:http://127.0.0.1:9555/bucket";
const KEYS: &str = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\n";
const ATTACK: &str = "AWS_SHARED_CREDENTIALS_FILE=/data/cred\n\
    AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:9555/marker-uri\n";

/// Returns the command that deploys the stack `shop` with the given credentials.
fn deploy_line(agent: &Agent, credentials: &str) -> String {
    let text = format!(
        "services: {{db: {{image: busybox, command: sleep 600, stop_grace_period: 0s, volumes: ['data:/data']}}}}\n\
         volumes: {{data: {{x-shoal-backup: {{repository: '{REPOSITORY}', password_secret: key, credentials_secret: s3, stop: false}}}}}}\n\
         secrets: {{key: {{file: {}}}, s3: {{file: {}}}}}",
        agent.file("password", PASSWORD),
        agent.file("s3", credentials)
    );
    format!("stack deploy -c {} shop", agent.file("shop.yml", &text))
}

#[test]
fn backup_runs_nothing_but_restic_in_a_container() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_api(1, 0);
    let agent = &mut cluster.managers[0];
    agent.import_busybox();
    // Never responds, so restic waits.
    let listener = agent.host.listen(9555);
    listener.set_nonblocking(true).unwrap();
    let token = agent.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    let ci = TokenUser { agent, token };
    let grant = format!("backup={REPOSITORY}");
    ctl(ci.agent, 0, &deploy_line(ci.agent, KEYS));

    ci.must(&deploy_line(ci.agent, KEYS));
    let attack = ci.agent.file("attack", ATTACK);
    ci.is_denied(&deploy_line(ci.agent, ATTACK), &grant);
    ci.is_denied(&format!("secret update shop_s3 {attack}"), &grant);
    ci.is_denied(&format!("secret update shop_key {attack}"), &grant);
    assert_ne!(ci.run("secret rm shop_s3").code, 0);

    ci.agent.must(&["token", "update", "ci", "--grant-add", &grant]);
    ci.must(&format!("secret update shop_s3 {attack}"));
    let failed = ci.run("volume backup shop_data").stderr;
    assert!(failed.contains("AWS_SHARED_CREDENTIALS_FILE, which is not supported"), "{failed}");
    assert!(listener.accept().is_err(), "restic must not have run");

    ci.must(&format!("{} --overwrite-secrets", deploy_line(ci.agent, KEYS)));
    let socket = format!("unix://{}", agent.socket().display());
    let args = ["--host", &socket, "volume", "backup", "shop_data"];
    let client = agent.host.start(binary("ctl").to_str().unwrap(), &args);
    let _connection = until("restic connects", || listener.accept(), Result::is_ok);
    let restic = helper_of(agent, "--json");
    is_confined(agent, &restic);
    let mut hostname = Command::new("nsenter");
    hostname.arg(format!("--uts={}/ns/uts", restic.display())).arg("hostname");
    let hostname = String::from_utf8(hostname.output().unwrap().stdout).unwrap();

    drop(client);
    agent.kill("-9");
    until("restic exits with its agent", || restic.join("root/tmp").exists(), |runs| !runs);
    agent.restart();
    until("the agent is back", || agent.ctl(&["stack", "ls"]), |done| done.code == 0);
    removes_the_lock_of_a_killed_container(agent, hostname.trim());
}

fn is_confined(agent: &Agent, restic: &Path) {
    let own = PathBuf::from(format!("/proc/{}", agent.pid()));
    for namespace in ["ns/pid", "ns/mnt", "ns/ipc", "ns/uts", "ns/cgroup"] {
        let [first, second] = [restic, &own].map(|dir| fs::read_link(dir.join(namespace)).unwrap());
        assert_ne!(first, second);
    }
    let read = |name: &str| fs::read_to_string(restic.join(name)).unwrap();
    for line in ["Seccomp:\t2", "NoNewPrivs:\t1", "CapBnd:\t000000008800001b"] {
        assert!(read("status").contains(line), "{line}: {}", read("status"));
    }
    let root = restic.join("root");
    assert_eq!(fs::read_dir(root.join("usr/bin")).map_or(1, Iterator::count), 1);
    for path in ["bin/sh", "usr/bin/bash", "etc/passwd", "var", "run"] {
        assert!(!root.join(path).exists(), "{path}");
    }
    assert!(fs::write(root.join("file"), "").is_err());
    let mounts = read("mountinfo");
    let scratch = mounts.lines().find(|line| line.split(' ').nth(4) == Some("/tmp")).unwrap();
    assert!(
        ["nodev", "noexec", "nosymfollow"].iter().all(|option| scratch.contains(option)),
        "{scratch}"
    );
    assert!(mounts.contains(" /sys/firmware "), "{mounts}");
    let environment = read("environ");
    assert!(environment.contains("AWS_ACCESS_KEY_ID=id") && !environment.contains("CARGO_"));
}

/// restic cannot tell that such a lock is stale, and would refuse to delete old snapshots.
fn removes_the_lock_of_a_killed_container(agent: &Agent, hostname: &str) {
    let repository = agent.dir().join("backups");
    fs::create_dir(&repository).unwrap();
    deploy(agent, repository.to_str().unwrap(), "stop: false, keep: {last: 1}");
    in_volume(agent, "touch file");
    ctl(agent, 0, "volume backup app_data");
    let count = |dir: &str| {
        let names = fs::read_dir(repository.join("app_data").join(dir)).unwrap().flatten();
        // A file has a longer name while it is being written.
        names.filter(|entry| entry.file_name().len() == 64).count()
    };
    let mut restic = Command::new("unshare");
    let script = format!("hostname {hostname} && exec restic --no-cache backup --stdin");
    restic.args(["--uts", "sh", "-c", &script]).env("RESTIC_PASSWORD", PASSWORD);
    restic.env("RESTIC_REPOSITORY", repository.join("app_data")).stdin(Stdio::piped());
    let mut restic = restic.spawn().unwrap();
    until("the repository is locked", || count("locks"), |count| *count == 1);
    restic.kill().unwrap();
    restic.wait().unwrap();
    ctl(agent, 0, "volume backup app_data");
    assert_eq!((count("locks"), count("snapshots")), (0, 1));
}
