//! Tests for exec processes and their attached clients.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_runtime::{
    ConsoleInput, ConsoleReader, ConsoleWriter, ContainerState, ExecMode, ExecProcess, ExecRequest,
    Namespace, RuntimeError, Streams,
};

use super::fixture::{Fixture, shims_in, until};
use super::path_escapes::exec;
use super::read_all;

/// Starts an attached exec of a shell command in the container "box".
fn start_exec(
    fixture: &Fixture,
    line: &str,
    change: fn(&mut ExecRequest),
) -> (ExecProcess, ConsoleReader, ConsoleWriter) {
    let mut request = ExecRequest {
        args: ["sh", "-c", line].map(str::to_owned).to_vec(),
        mode: ExecMode::Attach,
        ..ExecRequest::default()
    };
    change(&mut request);
    fixture.tokio.block_on(fixture.runtime.exec_attached("box", request)).unwrap()
}

/// Counts the exec processes, identified by "500" in their command line.
fn exec_process_count(fixture: &Fixture) -> usize {
    let processes = fixture.runtime.processes("box").into_iter();
    let lines = processes.filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
    lines.filter(|line| line.contains("500")).count()
}

/// `sleep` reaps nothing, so every orphan stays in the container as a zombie.
pub(super) fn ended_exec_leaves_no_orphan_to_init(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let [init] = fixture.runtime.processes("box")[..] else { panic!("expected one process") };
    let orphans = || fs::read_to_string(format!("/proc/{init}/task/{init}/children")).unwrap();
    // Two shells and two `sleep` processes, on three levels.
    let line = "sh -c 'sleep 500; true' | sleep 500; true";
    let with_cleanup = format!("trap 'sleep 0.2 && touch /tmp/unlocked' EXIT; {line}");

    let client = start_exec(fixture, &with_cleanup, |request| request.ends_children_first = true);
    until("the processes are running", || exec_process_count(fixture) == 4);
    drop(client);
    until("the exec has exited", || exec_process_count(fixture) == 0);
    assert_eq!(orphans(), "", "after a disconnect");
    assert!(fixture.dir.path().join("layers/box/upper/tmp/unlocked").exists());

    let request = ExecRequest {
        args: ["sh", "-c", line].map(str::to_owned).to_vec(),
        timeout_ms: 2000,
        ends_children_first: true,
        ..ExecRequest::default()
    };
    let result = fixture.runtime.exec("box", &request).unwrap();
    assert!(result.timed_out && result.exit_code == 137, "{result:?}");
    assert_eq!((exec_process_count(fixture), &*orphans()), (0, ""), "after a timeout");
}

pub(super) fn exec_gets_sighup_on_client_disconnect(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    type Change = fn(&mut ExecRequest);
    let cases: [(&str, Change); 3] = [
        // Each case runs two processes: a shell and its child.
        ("sleep 500; true", |_| {}),
        ("sleep 500; cat", |request| request.stdin = true),
        ("sleep 500; true", |request| request.terminal = true),
    ];
    for (line, change) in cases {
        let client = start_exec(fixture, line, change);
        until("the process is running", || exec_process_count(fixture) == 2);
        drop(client);
        until("the exec has exited", || exec_process_count(fixture) == 0);
    }
    // An exec can handle or ignore SIGHUP.
    let marker = |name: &str| fixture.dir.path().join("layers/box/upper/tmp").join(name).exists();
    let line = "trap 'touch /tmp/told; exit' HUP; touch /tmp/one; while :; do sleep 0.05; done";
    let client = start_exec(fixture, line, |_| {});
    until("the trap is installed", || marker("one"));
    drop(client);
    until("the exec receives SIGHUP", || marker("told"));
    let line = "trap '' HUP; touch /tmp/two; exec sleep 500";
    let (stubborn, reader, writer) = start_exec(fixture, line, |_| {});
    until("the trap is installed", || marker("two"));
    drop((reader, writer));
    // An explicit detach leaves the exec running.
    let (left, reader, mut writer) =
        start_exec(fixture, "sleep 500; true", |request| request.terminal = true);
    fixture.tokio.block_on(writer.send(&ConsoleInput::Detach)).unwrap();
    drop((reader, writer));
    until("both execs are still running", || exec_process_count(fixture) == 3);
    for process in [left, stubborn] {
        process.signal(Signal::SIGTERM as i32).unwrap();
    }
    until("both execs have exited", || exec_process_count(fixture) == 0);
}

pub(super) fn exec_receives_signals(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    // Unread stdin must not block signal delivery.
    let (process, reader, mut writer) =
        start_exec(fixture, "sleep 500; true", |request| request.stdin = true);
    let flood = ConsoleInput::Data(vec![b'x'; 2 << 20]);
    let flood = fixture.tokio.spawn(async move { writer.send(&flood).await });
    until("the process is running", || exec_process_count(fixture) == 2);
    process.signal(Signal::SIGINT as i32).unwrap();
    let (_, _, code) = fixture.tokio.block_on(read_all(reader));
    assert_eq!((code, exec_process_count(fixture)), (130, 0));
    flood.abort();
    assert!(process.signal(Signal::SIGINT as i32).is_err(), "the exec has exited");
}

pub(super) fn exec_does_not_hold_container_stdin_open(fixture: &Fixture) {
    let mut request = fixture.request("box", &["cat"], |_| {});
    request.streams = Streams { stdin: true, stdin_once: true, terminal: false };
    fixture.start("box", request);
    let (reader, mut writer) = fixture.tokio.block_on(fixture.runtime.attach("box", true)).unwrap();
    let _exec = start_exec(fixture, "sleep 500", |_| {});
    let (output, _, code) = fixture
        .tokio
        .block_on(async {
            writer.send(&ConsoleInput::Data(b"all".to_vec())).await.unwrap();
            writer.send(&ConsoleInput::Close).await.unwrap();
            tokio::time::timeout(Duration::from_secs(10), read_all(reader)).await
        })
        .expect("the container should see EOF on stdin while an exec runs");
    assert_eq!((output.as_str(), code), ("all", 0));
}

pub(super) fn exec_output_waits_for_slow_client(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let (_process, reader, _writer) =
        start_exec(fixture, "head -c 3000000 /dev/zero | tr '\\0' x", |_| {});
    // Longer than the timeout for a slow client attached to a container.
    std::thread::sleep(Duration::from_secs(11));
    let (output, _, code) = fixture.tokio.block_on(read_all(reader));
    assert_eq!((output.len(), code), (3_000_000, 0));
}

/// Shell command that inflates /etc/passwd to make user lookups slow.
const INFLATE_PASSWD: &str = "yes u:x:5:5::/:/bin/sh | head -c 15000000 >>/etc/passwd";

/// The timeout also covers the setup before the command is executed.
pub(super) fn exec_timeout_includes_setup(fixture: &Fixture) {
    let line = format!("{INFLATE_PASSWD}; touch /tmp/ready; exec sleep 1000");
    fixture.start("box", fixture.request("box", &["sh", "-c", &line], |_| {}));
    let marker = |name: &str| fixture.dir.path().join("layers/box/upper/tmp").join(name).exists();
    until("the container is ready", || marker("ready"));
    let request = ExecRequest {
        args: ["touch", "/tmp/ran"].map(str::to_owned).to_vec(),
        user: "nobody".to_owned(),
        timeout_ms: 1,
        ..ExecRequest::default()
    };
    let result = fixture.runtime.exec("box", &request).unwrap();
    assert!(result.timed_out && !marker("ran"), "{result:?}");
}

/// A container process with SYS_PTRACE can take over any process it sees. An exec or container that
/// joins its PID namespace must therefore never have more capabilities than the container, even
/// briefly.
pub(super) fn joining_process_never_has_extra_capabilities(fixture: &Fixture) {
    // a80425fb is the default capability set.
    let line = format!(
        "{INFLATE_PASSWD}; while :; do grep -h CapPrm /proc/[0-9]*/status 2>/dev/null | \
         grep -v 00000000a80425fb; echo >>/tmp/looks; done"
    );
    fixture.start("box", fixture.request("box", &["sh", "-c", &line], |_| {}));
    let scans = fixture.dir.path().join("layers/box/upper/tmp/looks");
    let scans = || fs::metadata(&scans).map_or(0, |found| found.len());
    until("the capability scan has started", || scans() > 0);
    let request = ExecRequest {
        args: vec!["true".to_owned()],
        // An unknown user forces a read of the whole passwd file.
        user: "12345".to_owned(),
        ..ExecRequest::default()
    };
    for _ in 0..3 {
        assert_eq!(fixture.runtime.exec("box", &request).unwrap().exit_code, 0);
    }
    let mut request = fixture.request("next", &["true"], |_| {});
    request.namespaces.pid = Namespace::Container("box".to_owned());
    fixture.runtime.create("next", request).unwrap();
    let before = scans();
    until("a full scan has run since the second container was created", || scans() > before + 1);
    fixture.runtime.start("next").unwrap();
    assert_eq!(fixture.wait("next").code, 0);
    // Non-root processes have no capabilities, which is acceptable.
    let seen = fixture.output("box");
    let more = seen.lines().find(|line| !line.ends_with("0000000000000000"));
    assert_eq!(more, None, "seen: {seen}");
}

/// Finds an exec process that is still in setup and writes a forged message to its status pipe, as
/// a container with CAP_SYS_PTRACE could. Returns whether the write succeeded.
fn forge_exec_status(dir: &Path, message: &[u8]) -> bool {
    let parent = |pid: i32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse::<i32>().ok()
    };
    let shims = shims_in(dir);
    let is_execs = |pid: &i32| {
        let shim = parent(*pid).and_then(parent);
        shim.is_some_and(|shim| shims.contains(&shim.unsigned_abs()))
    };
    let mut all = fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    let Some(pid) = all.find(is_execs) else { return false };
    let _ = kill(Pid::from_raw(pid), Signal::SIGSTOP);
    let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let reports = open.map(|entry| entry.path()).filter(|path| {
        let number = path.file_name().and_then(|name| name.to_str()?.parse::<u32>().ok());
        let target = fs::read_link(path).unwrap_or_default();
        number.is_some_and(|number| number > 2) && target.to_string_lossy().starts_with("pipe:")
    });
    let written = reports.filter(|path| {
        let report = fs::OpenOptions::new().write(true).open(path);
        report.and_then(|mut report| report.write_all(message)).is_ok()
    });
    let written = written.count() > 0;
    let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    written
}

/// Otherwise a container could choose which host process receives the exec client's signals.
pub(super) fn container_cannot_forge_exec_pid(fixture: &Fixture) {
    let line = format!("{INFLATE_PASSWD}; touch /tmp/ready; exec sleep 1000");
    fixture.start("box", fixture.request("box", &["sh", "-c", &line], |_| {}));
    let ready = fixture.dir.path().join("layers/box/upper/tmp/ready");
    until("the container is ready", || ready.exists());
    let dir = fixture.dir.path();
    let mut failures = Vec::new();
    std::thread::scope(|scope| {
        let intruder = scope
            .spawn(|| until("the forged status is written", || forge_exec_status(dir, b"\x001")));
        while !intruder.is_finished() {
            let request = ExecRequest {
                args: vec!["true".to_owned()],
                user: "12345".to_owned(),
                mode: ExecMode::Attach,
                ..ExecRequest::default()
            };
            match fixture.tokio.block_on(fixture.runtime.exec_attached("box", request)) {
                Ok((process, ..)) => {
                    assert_ne!(process.pid(), 1, "the forged host PID 1 was accepted")
                }
                Err(error) => failures.push(error),
            }
        }
    });
    assert!(matches!(failures[..], [RuntimeError::Exec { code: 126, .. }]), "{failures:?}");
}

/// A container that joins another container's PID namespace still supports a terminal, exit codes
/// and execs.
pub(super) fn shared_pid_namespace_supports_tty_and_exec(fixture: &Fixture) {
    fixture.start("first", fixture.request("first", &["sleep", "1000"], |_| {}));
    for init in [false, true] {
        let line = "ps; exec sleep 1000";
        let mut request = fixture.request("box", &["sh", "-c", line], |_| {});
        request.namespaces.pid = Namespace::Container("first".to_owned());
        request.streams.terminal = true;
        request.init = init;
        let setup_pid = fixture.runtime.create("box", request).unwrap().pid;
        let pid = fixture.runtime.start("box").unwrap();
        assert_ne!(pid, setup_pid, "the setup process should stay outside the PID namespace");
        let ContainerState::Running { pid: found, .. } = fixture.runtime.state("box").unwrap()
        else {
            panic!("the process is running");
        };
        assert_eq!(found, pid);
        // Other processes in the namespace could take over this one, so it must not share memory
        // with its shim.
        let memory = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
        assert!(!memory.contains("rw-s"), "{memory}");
        until("ps has printed its output", || fixture.output("box").contains("sleep 1000"));
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        // Session and terminal (proc_pid_stat(5)).
        let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
        assert_eq!(fields[3], pid.to_string(), "expected a session leader: {stat}");
        assert_ne!(fields[4], "0", "expected a controlling terminal: {stat}");
        let (code, output) = exec(fixture, "box", "", "ps | grep -c 'sleep 1000'");
        assert!(code == 0 && output.trim().parse::<u32>().unwrap() >= 2, "{code} {output}");
        fixture.runtime.signal("box", 37).unwrap();
        assert_eq!(fixture.wait("box").code, 165);
        fixture.runtime.delete("box").unwrap();
        let _ = fs::remove_file(fixture.log("box"));
    }
}

/// A container's first process has all capabilities until it executes its command, and an `--init`
/// process keeps host libraries mapped for its whole life.
pub(super) fn rejects_pid_namespace_join_that_exposes_host(fixture: &Fixture) {
    let mut first = fixture.request("first", &["sleep", "1000"], |_| {});
    first.init = true;
    fixture.runtime.create("first", first).unwrap();
    let join_with = |capability: &str| {
        let mut request = fixture.request("box", &["true"], |_| {});
        request.namespaces.pid = Namespace::Container("first".to_owned());
        request.capabilities =
            shoal_runtime::security::capability::set(&[capability.to_owned()], &[]).unwrap();
        fixture.runtime.create("box", request).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(join_with("SYS_PTRACE").unwrap_err(), "container first is not running");
    fixture.runtime.start("first").unwrap();
    assert!(join_with("CHECKPOINT_RESTORE").unwrap_err().contains("host libraries"));
    join_with("SYS_PTRACE").unwrap();
    for id in ["box", "first"] {
        fixture.runtime.delete(id).unwrap();
    }
}
