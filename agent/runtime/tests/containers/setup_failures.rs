//! Fault injection for container setup. strace makes each setup system call fail in turn, and the
//! tests verify that nothing is left behind.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode, Output};

use shoal_runtime::{IdRange, Namespace, Namespaces};

use super::BUSYBOX;
use super::fixture::{Fixture, cgroups_named, open, shims_in, until};

/// Argument that makes this binary run a single container and exit.
const ONE_CONTAINER_FLAG: &str = "--one-container";
const ID: &str = "one";
const TRACE: &str = "trace";

/// System calls used during setup. Calls that cleanup depends on are excluded, since failing them
/// would always leak resources.
const CALLS: &[&str] = &[
    "mkdir",
    "mkdirat",
    "socketpair",
    "clone",
    "clone3",
    "keyctl",
    "setsid",
    "pipe2",
    "signalfd4",
    "bind",
    "listen",
    "unshare",
    "setns",
    "sethostname",
    "mount",
    "umount2",
    "open_tree",
    "mount_setattr",
    "move_mount",
    "openat2",
    "mknodat",
    "symlinkat",
    "fchmodat",
    "fchownat",
    "fchown",
    "fchdir",
    "pivot_root",
    "setgroups",
    "setresgid",
    "setresuid",
    "capget",
    "capset",
    "seccomp",
    "close_range",
    "sendmsg",
    "recvmsg",
    "execve",
    "ioctl",
];

/// Creates, starts and deletes one container if this process was started with
/// [`ONE_CONTAINER_FLAG`].
pub(super) fn run_if_requested() -> Option<ExitCode> {
    let mut args = std::env::args().skip_while(|arg| arg != ONE_CONTAINER_FLAG).skip(1);
    let (dir, parent, kind) = (args.next()?, args.next()?, args.next()?);
    let fixture = Fixture::at(Path::new(&dir), &parent);
    let mut request = fixture.request(ID, &["true"], |_| {});
    if kind == "remapped" {
        let ids = IdRange { uid: 1_878_982_656, gid: 1_878_982_656, count: 65_536 };
        request.namespaces = Namespaces { user: Some(ids), ..Namespaces::default() };
        request.streams.terminal = true;
    }
    if kind == "hosts-cgroups" {
        request.namespaces.cgroup = Namespace::Host;
    }
    // One read-only path is enough, since all are handled the same way.
    if let Some(mut linux) = request.spec.linux().clone() {
        linux.set_readonly_paths(Some(vec!["/proc/sys".to_owned()]));
        request.spec.set_linux(Some(linux));
    }
    let started = fixture.runtime.create(ID, request).and_then(|_| fixture.runtime.start(ID));
    let code = match started {
        Ok(_) => 0,
        Err(error) => {
            println!("error: {error}");
            3
        }
    };
    // The caller is responsible for deleting a container that failed to start.
    fixture.runtime.delete(ID).unwrap();
    Some(ExitCode::from(code))
}

/// Another container could exhaust the user namespace limit to keep the next container's mounts
/// from being locked.
pub(super) fn create_fails_when_user_namespaces_are_exhausted(fixture: &Fixture) {
    if shoal_prereq::lacks_program("strace") {
        return;
    }
    // In the host's cgroup namespace, the first unshare call is the one that locks the mounts.
    let output = traced(fixture, "hosts-cgroups", "unshare", "ENOSPC", 1);
    open(fixture.dir.path(), &parent(fixture)).close();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("lock the mounts: No space left"), "{output:?}");
}

pub(super) fn every_failing_step_leaves_nothing(fixture: &Fixture) {
    fail_every_step(fixture, "plain");
}

pub(super) fn every_failing_step_leaves_nothing_when_remapped(fixture: &Fixture) {
    fail_every_step(fixture, "remapped");
}

fn fail_every_step(fixture: &Fixture, kind: &str) {
    if shoal_prereq::lacks_program("strace") {
        return;
    }
    assert!(Path::new(BUSYBOX).exists());
    let mut steps = 0;
    for call in CALLS {
        for nth in 1.. {
            if !inject_failure(fixture, kind, call, nth) {
                break;
            }
            steps += 1;
        }
    }
    // Remove the parent cgroup that the traced processes left behind.
    open(fixture.dir.path(), &parent(fixture)).close();
    assert!(cgroups_named(&parent(fixture)).is_empty());
    println!("{steps} failures, one at a time");
    assert!(steps > 100, "only {steps} failures were injected");
}

/// Returns the parent cgroup of the traced containers.
fn parent(fixture: &Fixture) -> String {
    format!("{}-one", fixture.parent)
}

/// Runs one container while failing the `nth` invocation of `call` in each process.
fn traced(fixture: &Fixture, kind: &str, call: &str, error: &str, nth: u32) -> Output {
    let dir = fixture.dir.path();
    Command::new("timeout")
        .args(["-s", "KILL", "20", "strace", "-f", "--seccomp-bpf", "-qq", "-o"])
        .arg(dir.join(TRACE))
        .args(["-e", &format!("trace={call}")])
        .args(["-e", &format!("inject={call}:error={error}:when={nth}")])
        .arg(std::env::current_exe().unwrap())
        .args([
            OsStr::new(ONE_CONTAINER_FLAG),
            dir.as_os_str(),
            OsStr::new(&parent(fixture)),
            OsStr::new(kind),
        ])
        .output()
        .unwrap()
}

/// Injects one failure and checks for leftovers. Returns whether any process reached the `nth`
/// invocation of `call`.
fn inject_failure(fixture: &Fixture, kind: &str, call: &str, nth: u32) -> bool {
    let (dir, parent) = (fixture.dir.path(), parent(fixture));
    let output = traced(fixture, kind, call, "EIO", nth);
    let traced = fs::read_to_string(dir.join(TRACE)).unwrap_or_default();
    let text = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    let step = format!("{kind}: {call} {nth}: {text}");
    // The traced binary itself failed to start, so no setup was attempted.
    let nothing_ran = output.status.code().is_none_or(|code| code == 1);
    let injected = traced.contains("(INJECTED)");
    assert!(injected || output.status.success(), "{step}");
    if output.status.code() == Some(3) {
        assert!(text.len() > "error: \n".len(), "the error message is empty: {step}");
    }
    let what = format!("nothing is left after {step}");
    let run = dir.join("run").join(ID);
    until(&what, || shims_in(dir).is_empty() && !run.exists());
    let groups: Vec<_> =
        cgroups_named(&parent).iter().map(|group| group.join(ID)).filter(|g| g.exists()).collect();
    assert!(groups.is_empty(), "{what}: {groups:?}");
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(&dir.display().to_string()), "{what}: {mounts}");
    injected && !(nothing_ran && nth > 3)
}
