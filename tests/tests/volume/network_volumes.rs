//! Tests NFS and SMB volumes against the kernel NFS server and Samba. These servers use the initial
//! network namespace and files in /etc, so the test runs only in a VM, through scripts/vm.sh.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use shoal_tests::{Agent, serial_guard, timeout_multiplier, until};

const SERVE: &str = include_str!("network_volumes/serve.sh");
/// Address of the servers on the veth pair to the agent's host.
const SERVERS: &str = "198.51.100.1";
/// SMB password. Its comma must be doubled in mount options.
const PASSWORD: &str = "s3cret,word";

const STACK: &str = r#"
services:
  web:
    image: busybox
    command: sh -c "cat /nfs/page /smb/page /part/page; echo written >/nfs/new; echo written >/smb/new; sleep 1000"
    stop_grace_period: 0s
    volumes:
      - nfs:/nfs
      - smb:/smb
      - {type: volume, source: nfs, target: /part, volume: {subpath: part}}
volumes:
  nfs: {driver_opts: {type: nfs, o: "addr=files,rw,nfsvers=4", device: ":/"}}
  smb: {driver_opts: {type: cifs, o: "addr=files,username=files,password=s3cret,,word", device: "//files/share"}}
"#;

fn run(program: &str, args: &[&str]) {
    // Do not capture output, because the daemons would keep the pipes open.
    let status = Command::new(program).args(args).stdin(Stdio::null()).status().unwrap();
    assert!(status.success(), "{program} {args:?}: {status}");
}

/// Exports `files` over NFS and SMB, and starts an agent that can reach the servers.
fn start_servers_and_agent(files: &Path) -> Agent {
    let agent = Agent::prepare();
    let namespace = agent.host.namespace();
    let host = namespace.file_name().unwrap().to_str().unwrap();
    run("ip", &["link", "add", "serve0", "type", "veth", "peer", "name", "files0", "netns", host]);
    run("ip", &["address", "add", &format!("{SERVERS}/24"), "dev", "serve0"]);
    run("ip", &["link", "set", "serve0", "up"]);
    run("ip", &["-n", host, "address", "add", "198.51.100.2/24", "dev", "files0"]);
    run("ip", &["-n", host, "link", "set", "files0", "up"]);
    run("sh", &["-c", SERVE, "serve", files.to_str().unwrap(), PASSWORD, SERVERS]);
    let mut agent = agent;
    agent.restart();
    agent.import_busybox();
    agent
}

/// Returns the mountinfo lines of the node's mounted volumes.
fn mounted(agent: &Agent) -> Vec<String> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let volumes = agent.dir().join("data/volumes").display().to_string();
    mounts.lines().filter(|line| line.contains(&volumes)).map(str::to_owned).collect()
}

fn create(agent: &Agent, name: &str, kind: &str, device: &str, options: &str) {
    let [kind, device, options] = [("type", kind), ("device", device), ("o", options)]
        .map(|(key, value)| format!("{key}={value}"));
    agent.must(&["volume", "create", "-o", &kind, "-o", &device, "-o", &options, name]);
}

#[test]
#[ignore = "it needs servers of NFS and SMB in a machine of their own: scripts/vm.sh volumes"]
fn nfs_and_smb_volumes() {
    let _turn = serial_guard();
    let files = tempfile::tempdir().unwrap();
    let agent = start_servers_and_agent(files.path());
    files_are_read_and_written(&agent, files.path());
    password_is_redacted(&agent);
    agent.must(&["stack", "rm", "app"]);
    until("nothing is mounted", || mounted(&agent), Vec::is_empty);
    standalone_containers_mount_shares(&agent, files.path());
    mount_errors_are_explained(&agent);
    dead_server_does_not_block_removal(&agent);
    assert!(!agent.log().contains("s3cret"), "{}", agent.log());
}

fn files_are_read_and_written(agent: &Agent, files: &Path) {
    let stack = agent.file("app.yml", STACK);
    agent.must(&["stack", "deploy", "-f", &stack, "app"]);
    let logs = || agent.must(&["service", "logs", "--raw", "app_web"]);
    let pages = "of nfs/page\nof smb/page\nof nfs/part/page\n";
    until("the pages are read", logs, |logs| logs == pages);
    for name in ["nfs/new", "smb/new"] {
        let written = || fs::read_to_string(files.join(name)).unwrap_or_default();
        until(name, written, |text| text == "written\n");
    }
}

fn password_is_redacted(agent: &Agent) {
    for words in [
        "volume inspect app_smb",
        "volume ls --format api",
        "service inspect app_web",
        "service inspect --format api app_web",
        "service history --format api app_web",
        "stack ps --format api app",
        "inspect --format api web",
    ] {
        let shown = agent.must(&words.split(' ').collect::<Vec<_>>());
        assert!(!shown.is_empty() && !shown.contains("s3cret"), "{words}: {shown}");
    }
}

fn standalone_containers_mount_shares(agent: &Agent, files: &Path) {
    create(agent, "part", "nfs", ":/part", "addr=198.51.100.1,nfsvers=4.2");
    let read = ["run", "--rm", "-v", "part:/d", "busybox", "cat", "/d/page"];
    assert_eq!(agent.must(&read), "of nfs/part/page\n");
    // The volume is mounted only for the duration of a copy.
    agent.must(&["create", "--name", "model", "-v", "part:/d", "busybox"]);
    until("nothing is mounted", || mounted(agent), Vec::is_empty);
    let page = agent.file("page", "copied");
    agent.must(&["cp", &page, "model:/d/copy"]);
    assert_eq!(fs::read_to_string(files.join("nfs/part/copy")).unwrap(), "copied");
    until("nothing is mounted", || mounted(agent), Vec::is_empty);
    agent.must(&["rm", "model"]);
}

fn mount_errors_are_explained(agent: &Agent) {
    let four = "addr=files,nfsvers=4";
    for (name, kind, device, options, words) in [
        (
            "no-export",
            "nfs",
            ":/nothing",
            four,
            "the server does not export this path to this node",
        ),
        (
            "no-option",
            "nfs",
            ":/",
            &format!("{four},speed=9"),
            "o: speed is not a valid nfs option",
        ),
        ("no-version", "nfs", ":/", "addr=files", "to 198.51.100.1:111 (rpcbind for NFS 3"),
        (
            "no-share",
            "cifs",
            "//files/nothing",
            "username=files,password=s3cret,,word",
            "does not export this path",
        ),
        (
            "no-user",
            "cifs",
            "//files/share",
            "username=files,password=s3cret",
            "or rejected the user or password",
        ),
    ] {
        create(agent, name, kind, device, options);
        let mount = format!("{name}:/d");
        let refused = agent.ctl(&["run", "--rm", "-v", &mount, "busybox", "true"]);
        assert!(refused.code != 0 && refused.stderr.contains(words), "{name}: {refused:#?}");
        assert!(!refused.stderr.contains("s3cret"), "{refused:#?}");
    }
    let missing = agent.file("missing.yml", &STACK.replace("addr=files", "addr=198.51.100.9"));
    let refused = agent.ctl(&["stack", "deploy", "-f", &missing, "--timeout", "300s", "missing"]);
    let words = "cannot connect to 198.51.100.9:";
    assert!(refused.code == 1 && refused.stderr.contains(words), "{refused:#?}");
    agent.must(&["stack", "rm", "missing"]);
}

fn dead_server_does_not_block_removal(agent: &Agent) {
    agent.must(&["run", "-d", "--name", "web", "-v", "part:/d", "busybox", "sleep", "1000"]);
    fs::write("/proc/fs/nfsd/threads", "0").unwrap();
    let begun = Instant::now();
    agent.must(&["rm", "-f", "web"]);
    assert!(
        begun.elapsed() < Duration::from_secs(20) * timeout_multiplier(),
        "{:?}",
        begun.elapsed()
    );
    assert_eq!(mounted(agent), Vec::<String>::new());
    agent.must(&["volume", "rm", "part"]);
}
