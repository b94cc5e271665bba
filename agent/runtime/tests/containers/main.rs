//! Integration tests that run real busybox containers through the runtime's public API. A custom
//! `main` is needed because shims re-execute this binary.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)] // test code

mod apparmor;
mod busy_host;
mod cgroups;
mod execs;
mod fixture;
mod keyrings;
mod mirror_fence;
mod oom_kills;
mod path_escapes;
mod seccomp;
mod setup_failures;
mod signals;
mod syscall_probes;
mod user_namespace;
mod writable_layer;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use fixture::{Fixture, cgroups_named, open, shims_in, until};
use nix::sys::signal::Signal;
use shoal_runtime::spec;
use shoal_runtime::{
    ConsoleEvent, ConsoleInput, ConsoleReader, ContainerState, ExecMode, ExecRequest, Namespace,
    Namespaces, Rootfs, RuntimeError, Streams,
};

fn main() -> ExitCode {
    shoal_runtime::run_if_shim();
    if let Some(code) = setup_failures::run_if_requested() {
        return code;
    }
    // Filter like `cargo test`: arguments select tests by substring, and --skip excludes them.
    let (mut filters, mut skipped) = (Vec::new(), Vec::new());
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--skip" => skipped.extend(args.next()),
            other if !other.starts_with('-') => filters.push(arg),
            _ => {}
        }
    }
    let has = |option: &str| std::env::args().any(|arg| arg == option);
    if has("--list") {
        // cargo-nextest also lists ignored tests. There are none.
        for (name, _) in TESTS.iter().filter(|_| !has("--ignored")) {
            println!("{name}: test");
        }
        return ExitCode::SUCCESS;
    }
    let mut failed = 0;
    let chosen: Vec<_> = TESTS
        .iter()
        .filter(|(name, _)| {
            let fits = |word: &String| name == word || (!has("--exact") && name.contains(&**word));
            filters.is_empty() || filters.iter().any(fits)
        })
        .filter(|(name, _)| !skipped.iter().any(|skipped| name.contains(skipped.as_str())))
        .collect();
    for (name, test) in &chosen {
        shoal_prereq::set_test_name(name);
        if shoal_prereq::lacks_root() || shoal_prereq::lacks(BUSYBOX, Path::new(BUSYBOX).exists()) {
            continue;
        }
        let fixture = Fixture::new();
        let passed = catch_unwind(AssertUnwindSafe(|| test(&fixture))).is_ok();
        let clean = fixture.clean_up();
        failed += usize::from(!(passed && clean));
        println!("test {name} ... {}", if passed && clean { "ok" } else { "FAILED" });
    }
    println!(
        "\ntest result: {}. {} passed; {failed} failed; 0 ignored; 0 measured; {} filtered out",
        if failed == 0 { "ok" } else { "FAILED" },
        chosen.len() - failed,
        TESTS.len() - chosen.len()
    );
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

type Test = fn(&Fixture);

const BUSYBOX: &str = "/bin/busybox";

/// Pairs each test function with its name.
macro_rules! named {
    ($($test:path),* $(,)?) => { &[$((stringify!($test), $test)),*] };
}

const TESTS: &[(&str, Test)] = named![
    container_is_isolated,
    protective_mounts_outlive_container,
    exit_codes_and_signals,
    expired_lease_kills_container,
    mirror_fence::suspended_mirror_freezes_container,
    commands_that_cannot_run,
    output_is_logged,
    default_privileges_match_docker,
    seccomp::filters_32_and_64_bit_binaries,
    host_information_is_masked,
    apparmor::default_profile_is_enforced,
    limits_hold,
    oom_kills::kills_of_workers_are_notified_and_counted,
    exec_runs_inside,
    a_new_agent_finds_its_containers,
    killing_shim_kills_container,
    init_forwards_and_reaps,
    image_symlinks_cannot_escape_rootfs,
    a_failed_create_leaves_nothing,
    idle_shim_sleeps_and_leaks_no_fds,
    attach_forwards_input_and_output,
    tty_is_allocated_and_sized,
    execs_have_streams_and_terminals,
    stalled_reader_does_not_hang_container,
    pause_freezes_processes,
    joins_requested_namespaces,
    many_at_once,
    execs::exec_gets_sighup_on_client_disconnect,
    execs::ended_exec_leaves_no_orphan_to_init,
    execs::exec_receives_signals,
    execs::exec_does_not_hold_container_stdin_open,
    execs::exec_output_waits_for_slow_client,
    cgroups::supports_nested_cgroups,
    cgroups::device_rules_apply_without_controllers,
    cgroups::swap_limit_matches_docker,
    busy_host::slow_request_does_not_block_other_clients,
    busy_host::dropped_shim_connection_is_not_an_exit,
    busy_host::kill_racing_with_delete_succeeds,
    busy_host::hung_shim_does_not_block_kill,
    writable_layer::copy_from_created_container_uses_its_mounts,
    writable_layer::start_cancels_stalled_copy,
    writable_layer::layer_is_reusable_right_after_a_deferred_unmount,
    signals::killed_fork_server_is_replaced_and_shims_survive,
    keyrings::each_container_has_own_keyring,
    signals::realtime_signal_sets_exit_code,
    signals::init_forwards_realtime_signals,
    user_namespace::root_is_unprivileged_on_host,
    user_namespace::namespace_owner_is_random,
    user_namespace::capabilities_are_confined_to_namespace,
    user_namespace::mount_points_are_created_without_host_privileges,
    user_namespace::tty_works_despite_inflight_fd_limit,
    cgroups::limits_ptys_and_pending_signals,
    user_namespace::volumes_are_id_mapped,
    user_namespace::exec_joins_user_namespace,
    path_escapes::rejects_host_fd_as_workdir,
    path_escapes::workdir_is_created_for_container_but_not_exec,
    path_escapes::no_host_fds_leak_into_container,
    path_escapes::runtime_binary_cannot_be_modified,
    path_escapes::rejects_symlinked_proc_sys_and_dev,
    path_escapes::nothing_is_mounted_over_procfs,
    path_escapes::cannot_chmod_global_procfs_files,
    path_escapes::rejects_fake_dev_null,
    path_escapes::rejects_symlinked_console,
    path_escapes::exec_does_not_block_on_special_files,
    path_escapes::honors_mount_propagation,
    path_escapes::tun_device_is_allowed,
    path_escapes::mknod_is_limited_to_allowed_devices,
    path_escapes::device_creation_resists_symlink_race,
    path_escapes::shared_shm_ignores_chroot,
    path_escapes::archive_process_cannot_open_devices,
    execs::exec_timeout_includes_setup,
    execs::joining_process_never_has_extra_capabilities,
    execs::container_cannot_forge_exec_pid,
    execs::shared_pid_namespace_supports_tty_and_exec,
    execs::rejects_pid_namespace_join_that_exposes_host,
    setup_failures::create_fails_when_user_namespaces_are_exhausted,
    setup_failures::every_failing_step_leaves_nothing,
    setup_failures::every_failing_step_leaves_nothing_when_remapped,
];

fn container_is_isolated(fixture: &Fixture) {
    let (code, output) = fixture.sh(
        "echo pid $$; hostname; ls /proc | head -1; ls /sys/class/net; cat /proc/1/cgroup; touch /tmp/x && echo wrote; cat /proc/self/mountinfo",
        |_| {},
    );
    assert_eq!(code, 0, "{output}");
    assert!(output.starts_with("pid 1\nboxed\n1\nlo\n"), "{output}");
    assert!(output.contains("wrote"));
    assert!(output.lines().any(|line| line.ends_with(":/") || line.contains("::/")), "{output}");
    assert!(!fixture.dir.path().join("image/tmp/x").exists(), "the container modified the image");
    let mount_points = output.lines().filter_map(|line| line.split(' ').nth(4));
    assert!(mount_points.clone().count() > 5, "{output}");
    for point in mount_points.filter(|point| point.starts_with('/')) {
        let own = ["/proc", "/dev", "/sys"].iter().any(|top| point.starts_with(top));
        assert!(own || point == "/", "the host's {point} is visible");
    }
    let own = fs::read_link("/proc/self/ns/net").unwrap();
    let request = fixture.request("ns", &["sleep", "1000"], |_| {});
    let created = fixture.runtime.create("ns", request).unwrap();
    for kind in ["pid", "mnt", "uts", "ipc", "net", "cgroup"] {
        let inside = fs::read_link(format!("/proc/{}/ns/{kind}", created.pid)).unwrap();
        let outside = fs::read_link(format!("/proc/self/ns/{kind}")).unwrap();
        assert_ne!(inside, outside, "{kind}");
    }
    assert_ne!(fs::read_link(created.netns.path()).unwrap(), own);
}

/// Simulates another container that was passed a descriptor for /proc. Linux 6.1 detaches unlocked
/// mounts on teardown; newer kernels may not.
fn protective_mounts_outlive_container(fixture: &Fixture) {
    let request = fixture.request("giver", &["sleep", "1000"], |_| {});
    let pid = fixture.runtime.create("giver", request).unwrap().pid;
    let procfs = fs::File::open(format!("/proc/{pid}/root/proc")).unwrap();
    let mut unmount = std::process::Command::new("nsenter");
    unmount.args(["-t", &pid.to_string(), "-m", "/bin/busybox", "umount", "/proc/sys"]);
    let stderr = String::from_utf8(unmount.output().unwrap().stderr).unwrap();
    assert!(stderr.contains("Invalid argument"), "the mount is not locked: {stderr}");
    fixture.runtime.delete("giver").unwrap();
    let path = format!(
        "/proc/self/fd/{}/sys/kernel/core_pattern",
        std::os::fd::AsRawFd::as_raw_fd(&procfs)
    );
    assert!(fs::File::options().write(true).open(path).is_err());
}

fn exit_codes_and_signals(fixture: &Fixture) {
    assert_eq!(fixture.sh("exit 0", |_| {}).0, 0);
    assert_eq!(fixture.sh("exit 42", |_| {}).0, 42);
    fixture.start("sleep", fixture.request("sleep", &["sleep", "1000"], |_| {}));
    assert!(matches!(fixture.runtime.state("sleep").unwrap(), ContainerState::Running { .. }));
    fixture.runtime.signal("sleep", 9).unwrap();
    let exit = fixture.wait("sleep");
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (137, Some(9), false));
    assert_eq!(fixture.runtime.state("sleep").unwrap(), ContainerState::Exited(exit));
    fixture.runtime.delete("sleep").unwrap();
    fixture.runtime.delete("sleep").unwrap();
    assert!(matches!(fixture.runtime.state("sleep"), Err(RuntimeError::Missing(_))));
}

fn commands_that_cannot_run(fixture: &Fixture) {
    for (args, code, expected) in [
        (&["nothing"][..], 127, "executable file not found in $PATH"),
        (&["/bin/nothing"], 127, "no such file"),
        (&["/bin/plain"], 126, "not executable"),
        (&["/tmp"], 126, "directory"),
    ] {
        fixture.runtime.create("bad", fixture.request("bad", args, |_| {})).unwrap();
        match fixture.runtime.start("bad") {
            Err(RuntimeError::Exec { code: found, message }) => {
                assert_eq!(found, code, "{message}");
                assert!(message.contains(expected), "{message}");
            }
            other => panic!("{args:?}: {other:?}"),
        }
        fixture.runtime.delete("bad").unwrap();
    }
}

fn output_is_logged(fixture: &Fixture) {
    let (_, output) = fixture.sh("echo one; echo two >&2; printf 'no end'", |_| {});
    let mut lines: Vec<&str> = output.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["no end", "one", "two"]);
    let (_, output) = fixture.sh("yes 0123456789 | head -20000", |_| {});
    assert_eq!(output.lines().filter(|line| *line == "0123456789").count(), output.lines().count());
    assert!(fs::metadata(fixture.log("sh")).unwrap().len() <= 1 << 20);
}

fn default_privileges_match_docker(fixture: &Fixture) {
    let (_, output) = fixture.sh("cat /proc/self/status; mount -t tmpfs x /tmp; cat /proc/kcore | head -c 1; echo x > /proc/sys/kernel/hostname", |_| {});
    assert!(output.contains("CapEff:\t00000000a80425fb"), "{output}");
    assert!(output.contains("CapBnd:\t00000000a80425fb"), "{output}");
    assert!(output.contains("Seccomp:\t2"), "{output}");
    assert!(output.contains("NoNewPrivs:\t0"), "{output}");
    assert!(output.contains("permission denied") || output.contains("not permitted"), "{output}");
    assert!(output.contains("Read-only file system"), "{output}");
    let limits = fs::read_to_string("/proc/self/limits").unwrap();
    let files = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let own: u64 = files.split_whitespace().nth(4).unwrap().parse().unwrap();
    let (_, output) = fixture.sh("ulimit -Sn; ulimit -Hn", |_| {});
    assert_eq!(output, format!("1024\n{}\n", own.min(524_288)));
    let (_, output) = fixture.sh("id; cat /proc/self/status; env", |request| {
        request.user = "web".to_owned();
        request.capabilities = 0;
    });
    assert!(output.contains("uid=33(web) gid=34(www) groups=4(logs),34(www)"), "{output}");
    assert!(output.contains("CapEff:\t0000000000000000"), "{output}");
    assert!(output.contains("HOME=/srv"), "{output}");
    let request =
        fixture.request("ro", &["sh", "-c", "touch /file; cat /proc/self/status"], |options| {
            options.read_only = true;
            options.no_new_privileges = true;
            options.ulimits = vec![("nofile".to_owned(), 100, 200)];
        });
    fixture.start("ro", request);
    fixture.wait("ro");
    let output = fixture.output("ro");
    assert!(output.contains("Read-only file system"), "{output}");
    assert!(output.contains("NoNewPrivs:\t1"), "{output}");
}

fn host_information_is_masked(fixture: &Fixture) {
    let masked = [
        "/proc/interrupts",
        "/proc/keys",
        "/proc/pagetypeinfo",
        "/proc/slabinfo",
        "/proc/timer_list",
        "/proc/vmallocinfo",
        "/sys/class/zram-control",
        "/sys/devices/virtual/powercap",
        "/sys/devices/system/cpu/cpu0/thermal_throttle",
        "/sys/firmware",
        "/sys/kernel/irq",
        "/sys/kernel/slab",
    ];
    let line =
        format!("for path in {}; do ls -A $path; cat $path; done 2>/dev/null", masked.join(" "));
    let (_, output) = fixture.sh(&line, |_| {});
    let files: Vec<&str> = output.lines().filter(|line| !masked.contains(line)).collect();
    assert!(files.is_empty(), "{output}");
    let (_, output) = fixture.sh("find /sys/devices -type f -name 'resource[0-9]'", |_| {});
    assert_eq!(output, "", "device memory should be masked");
}

fn limits_hold(fixture: &Fixture) {
    let request = fixture.request(
        "oom",
        &["sh", "-c", "dd if=/dev/zero of=/dev/null bs=200M count=1; exit $?"],
        |options| {
            options.memory_limit = 32 << 20;
            options.pids_limit = 50;
            options.nano_cpus = 500_000_000;
        },
    );
    fixture.start("oom", request);
    let exit = fixture.wait("oom");
    assert!(exit.oom_killed, "{exit:?} {}", fixture.output("oom"));
}

fn exec_runs_inside(fixture: &Fixture) {
    let request = fixture
        .request("box", &["sleep", "1000"], |options| options.env = vec!["OWN=1".to_owned()]);
    fixture.start("box", request);
    let exec = |args: &[&str], timeout_ms| {
        let request = ExecRequest {
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            timeout_ms,
            max_output: 4096,
            ..ExecRequest::default()
        };
        fixture.runtime.exec("box", &request).unwrap()
    };
    let result = exec(&["sh", "-c", "hostname; cat /proc/self/status; env; exit 3"], 5000);
    let output = String::from_utf8(result.output).unwrap();
    assert_eq!(result.exit_code, 3);
    assert!(output.starts_with("boxed\n") && output.contains("Seccomp:\t2"), "{output}");
    assert!(output.contains("CapEff:\t00000000a80425fb") && output.contains("OWN=1"), "{output}");
    assert_eq!(exec(&["nothing"], 5000).exit_code, 127);
    let slow = exec(&["sleep", "30"], 100);
    assert!(slow.timed_out && slow.exit_code == 137);
}

fn a_new_agent_finds_its_containers(fixture: &Fixture) {
    let line = "while [ ! -e /tmp/go ]; do sleep 0.05; done; exit 7";
    fixture.start("kept", fixture.request("kept", &["sh", "-c", line], |_| {}));
    let second = open(fixture.dir.path(), &fixture.parent);
    assert_eq!(second.list().unwrap(), ["kept"]);
    assert!(matches!(second.state("kept").unwrap(), ContainerState::Running { .. }));
    let go = ExecRequest {
        args: ["sh", "-c", "mkdir -p /tmp && touch /tmp/go"].map(str::to_owned).to_vec(),
        ..ExecRequest::default()
    };
    assert_eq!(second.exec("kept", &go).unwrap().exit_code, 0);
    let exit = fixture.tokio.block_on(second.wait("kept")).unwrap().unwrap();
    assert_eq!(exit.code, 7);
    until("the shim exits", || shims_in(fixture.dir.path()).is_empty());
    let third = open(fixture.dir.path(), &fixture.parent);
    assert_eq!(third.state("kept").unwrap(), ContainerState::Exited(exit));
    third.delete("kept").unwrap();
    assert!(third.list().unwrap().is_empty());
}

fn killing_shim_kills_container(fixture: &Fixture) {
    let request = fixture.request("orphan", &["sleep", "1000"], |_| {});
    let pid = fixture.runtime.create("orphan", request).unwrap().pid;
    fixture.runtime.start("orphan").unwrap();
    let shim = shims_in(fixture.dir.path())[0];
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(shim as i32), Signal::SIGKILL).unwrap();
    assert_eq!(fixture.tokio.block_on(fixture.runtime.wait("orphan")).unwrap(), None);
    until("the container dies", || !Path::new(&format!("/proc/{pid}/root")).exists());
    assert_eq!(fixture.runtime.state("orphan").unwrap(), ContainerState::Dead);
    fixture.runtime.delete("orphan").unwrap();
}

fn expired_lease_kills_container(fixture: &Fixture) {
    let request = fixture.request("leased", &["sleep", "1000"], |_| {});
    fixture.runtime.create("leased", request).unwrap();
    let lease = |millis| {
        let until = shoal_runtime::uptime() + Duration::from_millis(millis);
        fixture.runtime.set_lease("leased", until).unwrap();
        until
    };
    lease(2000);
    fixture.runtime.start("leased").unwrap();
    // A timely renewal keeps the container running. Expiry is enforced without the agent.
    lease(60_000);
    let end = lease(500);
    let exit = fixture.wait("leased");
    assert_eq!(exit.signal, Some(Signal::SIGKILL as i32));
    assert!(shoal_runtime::uptime() >= end, "the container was killed before its lease expired");
    fixture.runtime.delete("leased").unwrap();

    // Expiry also works without a private PID namespace and with a hung shim.
    let mut request = fixture.request("leased", &["sh", "-c", "sleep 1000 & sleep 1000"], |_| {});
    request.namespaces.pid = Namespace::Host;
    fixture.start("leased", request);
    lease(60_000);
    let ContainerState::Running { pid, .. } = fixture.runtime.state("leased").unwrap() else {
        panic!("the container is not running");
    };
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap();
    let shim = nix::unistd::Pid::from_raw(shim.parse().unwrap());
    lease(500);
    // On a busy host, the shim may already have exited.
    let _ = nix::sys::signal::kill(shim, Signal::SIGSTOP);
    until("all container processes have exited", || fixture.runtime.processes("leased").is_empty());
    let _ = nix::sys::signal::kill(shim, Signal::SIGCONT);
    assert_eq!(fixture.wait("leased").signal, Some(Signal::SIGKILL as i32));
    fixture.runtime.delete("leased").unwrap();
}

fn init_forwards_and_reaps(fixture: &Fixture) {
    let line = "trap 'echo told; exit 5' TERM; echo up; while true; do sleep 0.05; done";
    let mut request = fixture.request("tini", &["sh", "-c", line], |_| {});
    request.init = true;
    fixture.start("tini", request);
    until("the container is running", || fixture.output("tini").contains("up"));
    fixture.runtime.signal("tini", 15).unwrap();
    assert_eq!(fixture.wait("tini").code, 5);
    assert!(fixture.output("tini").contains("told"));
}

fn image_symlinks_cannot_escape_rootfs(fixture: &Fixture) {
    let victim = fixture.dir.path().join("victim");
    fs::create_dir(&victim).unwrap();
    let image = fixture.dir.path().join("image");
    std::os::unix::fs::symlink(&victim, image.join("trap")).unwrap();
    let source = fixture.dir.path().join("source");
    fs::create_dir(&source).unwrap();
    let request = fixture.request("trap", &["ls", "/trap/inner"], |options| {
        let bind =
            spec::mount("bind", &source, Path::new("/trap/inner"), &["rbind", "ro"]).unwrap();
        options.mounts = vec![bind];
    });
    let created = fixture.runtime.create("trap", request);
    assert!(!victim.join("inner").exists(), "a mount point was created on the host");
    drop(created);
}

fn a_failed_create_leaves_nothing(fixture: &Fixture) {
    let before = cgroups_named(&format!("{}/bad", fixture.parent));
    let mut no_source = fixture.request("bad", &["true"], |options| {
        let bind =
            spec::mount("bind", Path::new("/nowhere/at/all"), Path::new("/x"), &["bind"]).unwrap();
        options.mounts = vec![bind];
    });
    let error = fixture.runtime.create("bad", no_source.clone()).unwrap_err();
    assert!(error.to_string().contains("/nowhere/at/all"), "{error}");
    no_source.rootfs = Rootfs::Overlay {
        lower: vec![PathBuf::from("/nowhere")],
        upper: PathBuf::from("/nowhere"),
        work: PathBuf::from("/nowhere"),
        is_volatile: false,
    };
    assert!(fixture.runtime.create("bad", no_source).is_err());
    let mut no_user = fixture.request("bad", &["true"], |_| {});
    no_user.user = "nobody-here".to_owned();
    let error = fixture.runtime.create("bad", no_user).unwrap_err();
    assert!(error.to_string().contains("nobody-here"), "{error}");
    assert!(fixture.runtime.list().unwrap().is_empty());
    assert_eq!(cgroups_named(&format!("{}/bad", fixture.parent)), before);
    until("no shim is left", || shims_in(fixture.dir.path()).is_empty());
}

fn idle_shim_sleeps_and_leaks_no_fds(fixture: &Fixture) {
    // Open a descriptor without CLOEXEC, so that child processes inherit it.
    let leaked = fs::File::create(fixture.dir.path().join("leaked")).unwrap();
    nix::fcntl::fcntl(&leaked, nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::empty())).unwrap();
    fixture.start("quiet", fixture.request("quiet", &["sleep", "1000"], |_| {}));
    for pid in shims_in(fixture.dir.path()) {
        let state = || {
            let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
            text.lines().any(|line| line.starts_with("State:\tS"))
        };
        until("the shim sleeps", state);
        for entry in fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten() {
            let target = fs::read_link(entry.path()).unwrap_or_default();
            let target = target.to_string_lossy();
            let own = [
                "socket:",
                "pipe:",
                "anon_inode:[signalfd]",
                "pidfd",
                "/dev/null",
                "log",
                "/upper",
                "/quiet/cgroup.kill",
            ];
            // The shim keeps the container's rootfs open for exports.
            let is_root = target == "/" && !entry.path().join("proc/self").exists();
            assert!(
                is_root || own.iter().any(|kind| target.contains(kind)),
                "unexpected open file in the shim: {target}"
            );
        }
    }
}

/// Reads until the process exits. Returns stdout, stderr and the exit code.
async fn read_all(mut reader: ConsoleReader) -> (String, String, i32) {
    let (mut output, mut errors) = (Vec::new(), Vec::new());
    loop {
        match reader.next().await.unwrap().expect("stream should end with an exit event") {
            ConsoleEvent::Stdout(bytes) => output.extend(bytes),
            ConsoleEvent::Stderr(bytes) => errors.extend(bytes),
            ConsoleEvent::Exited(exit) => {
                let text = |bytes| String::from_utf8(bytes).unwrap();
                return (text(output), text(errors), exit.code);
            }
        }
    }
}

fn attach_forwards_input_and_output(fixture: &Fixture) {
    let mut request = fixture.request("cat", &["sh", "-c", "cat; echo done >&2; exit 4"], |_| {});
    request.streams = Streams { stdin: true, stdin_once: true, terminal: false };
    fixture.runtime.create("cat", request).unwrap();
    let bytes = "0123456789abcdef".repeat(64 << 10);
    let (output, errors, code) = fixture.tokio.block_on(async {
        // Attach before starting so that no output is missed.
        let (reader, mut writer) = fixture.runtime.attach("cat", true).await.unwrap();
        let runtime = fixture.runtime.clone();
        tokio::task::spawn_blocking(move || runtime.start("cat").unwrap()).await.unwrap();
        let send = async {
            writer.send(&ConsoleInput::Data(bytes.clone().into_bytes())).await.unwrap();
            writer.send(&ConsoleInput::Close).await.unwrap();
        };
        tokio::join!(read_all(reader), send).0
    });
    assert!(output == bytes, "1 MiB of input should be echoed unchanged");
    assert_eq!((errors.as_str(), code), ("done\n", 4));
    fixture.runtime.delete("cat").unwrap();
}

fn tty_is_allocated_and_sized(fixture: &Fixture) {
    let line = "stty size; test -t 0 && test -t 1 && echo yes; readlink /proc/self/fd/0; \
                ls /dev/console; read answer; echo got $answer; exit 3";
    let mut request = fixture.request("tty", &["sh", "-c", line], |_| {});
    request.streams = Streams { stdin: true, stdin_once: true, terminal: true };
    let mut process = request.spec.process().clone().unwrap();
    let size = oci_spec::runtime::BoxBuilder::default().width(100_u64).height(40_u64).build();
    process.set_console_size(Some(size.unwrap()));
    request.spec.set_process(Some(process));
    fixture.runtime.create("tty", request).unwrap();
    let (output, errors, code) = fixture.tokio.block_on(async {
        let (reader, mut writer) = fixture.runtime.attach("tty", true).await.unwrap();
        let runtime = fixture.runtime.clone();
        tokio::task::spawn_blocking(move || runtime.start("tty").unwrap()).await.unwrap();
        writer.send(&ConsoleInput::Data(b"hello\r".to_vec())).await.unwrap();
        read_all(reader).await
    });
    for part in ["40 100\r\n", "yes\r\n", "/dev/pts/0", "/dev/console", "got hello\r\n"] {
        assert!(output.contains(part), "{part:?} in {output:?}");
    }
    assert_eq!((errors.as_str(), code), ("", 3));
    assert!(fixture.output("tty").contains("got hello"), "TTY output should also be logged");
}

fn execs_have_streams_and_terminals(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let exec = async |line: &str, change: fn(&mut ExecRequest), input: Option<&str>| {
        let mut request = ExecRequest {
            args: ["sh", "-c", line].map(str::to_owned).to_vec(),
            mode: ExecMode::Attach,
            ..ExecRequest::default()
        };
        change(&mut request);
        let (_process, reader, mut writer) =
            fixture.runtime.exec_attached("box", request).await.unwrap();
        if let Some(input) = input {
            writer.send(&ConsoleInput::Data(input.into())).await.unwrap();
            writer.send(&ConsoleInput::Close).await.unwrap();
        }
        read_all(reader).await
    };
    let (piped, terminal, privileged, missing) = fixture.tokio.block_on(async {
        let piped = exec("cat; echo bad >&2; exit 9", |request| request.stdin = true, Some("in"));
        let terminal = |request: &mut ExecRequest| {
            request.terminal = true;
            request.size = (80, 24);
        };
        let line = "grep -e Seccomp: -e CapEff /proc/self/status";
        let request = ExecRequest {
            args: vec!["nowhere".to_owned()],
            mode: ExecMode::Attach,
            ..ExecRequest::default()
        };
        (
            piped.await,
            exec("stty size; test -t 0 && echo yes", terminal, None).await,
            exec(line, |request| request.privileged = true, None).await,
            fixture.runtime.exec_attached("box", request).await.err().unwrap(),
        )
    });
    assert_eq!(piped, ("in".to_owned(), "bad\n".to_owned(), 9));
    assert_eq!(terminal.0, "24 80\r\nyes\r\n");
    assert!(privileged.0.contains("Seccomp:\t0") && privileged.0.contains("CapEff:\t000001"));
    assert!(matches!(missing, RuntimeError::Exec { code: 127, .. }), "{missing}");
    // Neither a background child nor closed streams make an exec hang.
    let collect = |line: &str, timeout_ms| {
        let request = ExecRequest {
            args: ["sh", "-c", line].map(str::to_owned).to_vec(),
            timeout_ms,
            max_output: 100,
            ..ExecRequest::default()
        };
        fixture.runtime.exec("box", &request).unwrap()
    };
    let background = collect("sleep 50 & echo first", 0);
    assert_eq!((background.exit_code, &background.output[..]), (0, &b"first\n"[..]));
    let closed = collect("exec >&- 2>&-; sleep 50", 200);
    assert!(closed.timed_out && closed.exit_code == 137);
}

fn stalled_reader_does_not_hang_container(fixture: &Fixture) {
    let line = "head -c 3000000 /dev/zero | tr '\\0' x; echo; echo end >&2";
    let request = fixture.request("loud", &["sh", "-c", line], |_| {});
    fixture.runtime.create("loud", request).unwrap();
    let (reader, writer) = fixture.tokio.block_on(fixture.runtime.attach("loud", false)).unwrap();
    fixture.runtime.start("loud").unwrap();
    assert_eq!(
        fixture.wait("loud").code,
        0,
        "the container should exit despite the stalled reader"
    );
    assert!(fixture.output("loud").contains("end"), "the log should be complete");
    drop((reader, writer));
}

fn pause_freezes_processes(fixture: &Fixture) {
    let line = "while true; do echo tick; sleep 0.01; done";
    fixture.start("clock", fixture.request("clock", &["sh", "-c", line], |_| {}));
    until("the container produces output", || fixture.output("clock").contains("tick"));
    fixture.runtime.pause("clock", true).unwrap();
    until("the container is paused", || fixture.runtime.is_paused("clock"));
    let ticks = || fixture.output("clock").lines().count();
    let before = until_stable(ticks);
    assert_eq!(ticks(), before);

    // The commit's hold outlasts the user's, and an exec waits for it.
    let commit = fixture.runtime.pause_for_commit("clock").unwrap();
    fixture.runtime.pause("clock", false).unwrap();
    assert_eq!(fixture.runtime.paused_by("clock"), [shoal_runtime::PauseHolder::Commit]);
    let request =
        ExecRequest { args: vec!["true".to_owned()], timeout_ms: 5000, ..ExecRequest::default() };
    fixture.tokio.block_on(async {
        let mut exec = std::pin::pin!(fixture.runtime.exec_to_end("clock", request));
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut exec).await.is_err());
        assert_eq!(ticks(), before);
        drop(commit);
        assert_eq!(exec.await.unwrap().unwrap().exit_code, 0);
    });
    until("the container resumes", || ticks() > before);
    fixture.runtime.pause("clock", true).unwrap();
    fixture.runtime.delete("clock").unwrap();
}

/// Polls `probe` until its value stops changing, and returns the value.
fn until_stable(probe: impl Fn() -> usize) -> usize {
    let mut last = probe();
    loop {
        std::thread::sleep(Duration::from_millis(50));
        match probe() {
            now if now == last => return now,
            now => last = now,
        }
    }
}

fn joins_requested_namespaces(fixture: &Fixture) {
    fixture.start("first", fixture.request("first", &["sleep", "1000"], |_| {}));
    let link = |pid: &str, kind: &str| {
        fs::read_link(format!("/proc/{pid}/ns/{kind}")).unwrap().to_string_lossy().into_owned()
    };
    let ContainerState::Running { pid, .. } = fixture.runtime.state("first").unwrap() else {
        panic!("the container is not running");
    };
    let first = pid.to_string();
    let line = "for kind in net pid ipc uts cgroup mnt; do readlink /proc/self/ns/$kind; done";
    let joined = || Namespace::Container("first".to_owned());
    let (code, output) = fixture.sh(line, |request| {
        request.namespaces = Namespaces {
            network: joined(),
            pid: joined(),
            ipc: joined(),
            uts: joined(),
            cgroup: joined(),
            ..Namespaces::default()
        };
        request.spec.set_hostname(None);
    });
    assert_eq!(code, 0, "{output}");
    for kind in ["net", "pid", "ipc", "uts", "cgroup"] {
        assert!(output.contains(&link(&first, kind)), "{kind}: {output}");
    }
    assert!(!output.contains(&link(&first, "mnt")), "{output}");
    let (code, output) = fixture.sh(line, |request| {
        let host = || Namespace::Host;
        request.namespaces = Namespaces {
            network: host(),
            pid: host(),
            ipc: host(),
            uts: host(),
            cgroup: host(),
            ..Namespaces::default()
        };
        request.spec.set_hostname(None);
    });
    assert_eq!(code, 0, "{output}");
    for kind in ["net", "pid", "ipc", "uts", "cgroup"] {
        assert!(output.contains(&link("self", kind)), "{kind}: {output}");
    }
}

fn many_at_once(fixture: &Fixture) {
    let ids: Vec<String> = (0..20).map(|number| format!("many{number}")).collect();
    std::thread::scope(|scope| {
        for id in &ids {
            scope.spawn(|| fixture.start(id, fixture.request(id, &["sleep", "1000"], |_| {})));
        }
    });
    let shims = shims_in(fixture.dir.path());
    assert_eq!(shims.len(), ids.len());
    for pid in shims.iter().take(2) {
        let smaps = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
        let private: u64 = smaps
            .lines()
            .filter(|line| line.starts_with("Private_"))
            .filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok())
            .sum();
        println!("shim private memory: {private} kB");
    }
}
