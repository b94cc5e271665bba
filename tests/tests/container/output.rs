//! An attached client either receives all container output or is notified that output was lost.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use shoal_tests::{Agent, MountGuard, binary, serial_guard, skip, until};

use super::start;

pub(super) fn spawn(agent: &Agent, args: &[&str]) -> Child {
    let mut ctl = Command::new(binary("ctl"));
    ctl.args(["--host", &format!("unix://{}", agent.socket().display())]).args(args);
    ctl.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Simulates `ctl run db dump | ssh backup` while ssh prompts for a password.
#[test]
fn run_delivers_all_output_to_stalled_reader() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let dump = |name, size| {
        spawn(
            &agent,
            &[
                "run",
                "--name",
                name,
                "--log-driver",
                "none",
                "busybox",
                "head",
                "-c",
                size,
                "/dev/urandom",
            ],
        )
    };
    let (large, killed) = (dump("large", "30000000"), dump("killed", "30000000"));
    agent.must(&[
        "run",
        "-d",
        "--name",
        "loud",
        "--log-driver",
        "none",
        "busybox",
        "cat",
        "/dev/zero",
    ]);
    let attached = spawn(&agent, &["attach", "loud"]);
    // Longer than the slow-reader timeout of `attach`.
    std::thread::sleep(std::time::Duration::from_secs(15));
    agent.must(&["kill", "killed", "loud"]);
    let [large, killed, attached] =
        [large, killed, attached].map(|client| client.wait_with_output().unwrap());
    assert_eq!((large.status.code(), large.stdout.len()), (Some(0), 30_000_000));
    assert_eq!(killed.status.code(), Some(137));
    // On a busy host, the timeout may not have elapsed yet.
    let is_notified = String::from_utf8_lossy(&attached.stderr).contains("too slowly");
    assert!(is_notified || attached.status.code() == Some(137), "{:?}", attached.status);
}

#[test]
fn output_resumes_after_agent_restart_unless_log_rotated() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let seen = agent.dir().join("seen");
    fs::create_dir(&seen).unwrap();
    let mount = format!("{}:/seen", seen.display());
    // The log holds about 50 lines.
    let run = |name: &str, last: u32| {
        let script = format!(
            "seq 1000 1999; until test -e /seen/go; do sleep 0.1; done; seq 2000 {last}; printf end; touch /seen/{name}"
        );
        let log = ["--log-opt", "max-size=2k", "--log-opt", "max-file=2"];
        let args = [&["run", "-v", &mount][..], &log, &["busybox", "sh", "-c", &script]];
        let mut client = spawn(&agent, &args.concat());
        client.stdout.as_mut().unwrap().read_exact(&mut [0; 5000]).unwrap();
        client
    };
    let clients = [run("few", 2002), run("many", 2999)];
    agent.kill("-9");
    fs::write(seen.join("go"), "").unwrap();
    let have_finished = || ["few", "many"].iter().all(|name| seen.join(name).exists());
    until("both containers have finished writing", have_finished, |ended| *ended);
    agent.restart();
    let [few, many] = clients.map(|client| client.wait_with_output().unwrap());
    assert_eq!((few.status.code(), &few.stdout[..]), (Some(0), &b"2000\n2001\n2002\nend"[..]));
    assert_eq!(many.status.code(), Some(125), "{many:?}");
    assert!(many.stdout.ends_with(b"2999\nend"), "{many:?}");
}

/// Mounts a small tmpfs on the container's log directory.
fn small_disk(agent: &Agent, name: &str) -> MountGuard {
    let log = agent.must(&["inspect", "-f", "{{.LogPath}}", name]);
    let disk = MountGuard(Path::new(log.trim()).parent().unwrap().to_owned());
    fs::create_dir_all(&disk.0).unwrap();
    let mount = ["-t", "tmpfs", "-o", "size=64k", "tmpfs"];
    assert!(Command::new("mount").args(mount).arg(&disk.0).status().unwrap().success());
    disk
}

fn grow(disk: &MountGuard) {
    let grown = Command::new("mount").args(["-o", "remount,size=8m"]).arg(&disk.0).status();
    assert!(grown.unwrap().success());
}

#[test]
fn logs_report_lines_lost_to_full_disk() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["create", "--name", "loud", "busybox", "seq", "20000"]);
    let disk = small_disk(&agent, "loud");
    assert!(agent.must(&["start", "-a", "loud"]).ends_with("20000\n"));
    let read = agent.ctl(&["logs", "loud"]);
    assert!(read.stdout.starts_with("1\n2\n"), "{}", read.stderr);
    assert!(read.code == 1 && read.stderr.contains("no space on the disk"), "{}", read.stderr);
    grow(&disk);
    agent.must(&["start", "-a", "loud"]);
    let read = agent.ctl(&["logs", "loud"]);
    assert!(read.code == 0 && read.stderr.contains("lines were lost"), "{}", read.stderr);
}

#[test]
fn log_loss_of_previous_run_is_reported_once_space_is_free() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let script = "[ -e /ran ] || { touch /ran; exec seq 20000; }
        until [ -e /room ]; do sleep 0.05; done; echo second";
    agent.must(&["create", "--name", "loud", "busybox", "sh", "-c", script]);
    let disk = small_disk(&agent, "loud");
    agent.must(&["start", "-a", "loud"]);
    agent.must(&["start", "loud"]);
    grow(&disk);
    agent.must(&["cp", &agent.file("room", ""), "loud:/room"]);
    agent.must(&["wait", "loud"]);
    let read = agent.expect_exit(0, &["logs", "loud"]);
    assert!(read.stdout.ends_with("second\n") && read.stderr.contains("lost"), "{}", read.stderr);
}

#[test]
fn output_is_captured_after_terminal_is_reopened() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let script = "exec </dev/null >/dev/null 2>&1; sleep 0.5; echo after >/dev/console";
    agent.must(&["run", "-dt", "--name", "quiet", "busybox", "sh", "-c", script]);
    agent.must(&["wait", "quiet"]);
    assert_eq!(agent.must(&["logs", "quiet"]).trim(), "after");

    agent.must(&["run", "-d", "--name", "box", "busybox", "sleep", "1000"]);
    let script = script.replace("console", "tty");
    assert_eq!(agent.must(&["exec", "-t", "box", "sh", "-c", &script]).trim(), "after");
}

#[test]
fn start_attach_rejects_paused_container() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--name", "held", "busybox", "sleep", "1000"]);
    agent.must(&["pause", "held"]);
    assert!(agent.expect_exit(125, &["start", "-a", "held"]).stderr.contains("paused"));
}
