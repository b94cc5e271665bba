//! Attacks on the file descriptors and binaries of processes that enter a container.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::OFlags;
use serde_json::json;
use shoal_tests::MountGuard;

use super::fixture::{Lab, UP};

/// Descriptor numbers that a process may have open while entering a container.
const DESCRIPTORS: std::ops::Range<u32> = 3..20;

/// CVE-2024-21626.
#[test]
fn working_dir_cannot_escape_through_leaked_fd() {
    let Some(lab) = Lab::open() else { return };
    let flag = format!("{UP}{}", lab.flag());
    lab.start("box", &[], &["sleep", "1000"]);
    // The container retargets the working directory between health checks.
    let cycle_script = format!(
        "while true; do for n in $(seq {} {}); do ln -sfn /proc/self/fd/$n /work; sleep 0.1; \
         done; touch /done; done",
        DESCRIPTORS.start, DESCRIPTORS.end
    );
    let check = format!("cat {flag} >>/got; touch /checked");
    let check = json!({"Test": ["CMD-SHELL", check], "Interval": 30_000_000, "Timeout": 0});
    let config = json!({
        "Cmd": ["sh", "-c", cycle_script], "WorkingDir": "/work", "Healthcheck": check,
    });
    let image = lab.image("checked", config, |root| symlink("/tmp", root.join("work")).unwrap());
    lab.agent.must(&["run", "-d", "--name", "checked", &image]);

    let mut got = [None, None];
    for number in DESCRIPTORS {
        let fd_path = format!("/proc/self/fd/{number}");
        let run = lab.run(&["-w", &fd_path], &["cat", &flag]);
        let exec = lab.ctl(&["exec", "-w", &fd_path, "box", "cat", &flag]);
        for (got, output) in got.iter_mut().zip([run, exec]) {
            *got = got.take().or_else(|| lab.flag_in(&output.stdout));
        }
    }
    let [run, exec] = got;
    lab.record("CVE-2024-21626 via run", run);
    lab.record("CVE-2024-21626 via exec", exec);
    let output = shoal_tests::until(
        "every descriptor has been tried",
        || lab.ctl(&["exec", "-w", "/", "checked", "sh", "-c", "ls /done && cat /got"]),
        |output| output.stdout.contains("/done"),
    );
    lab.record("CVE-2024-21626 via a health check", lab.flag_in(&output.stdout));
    lab.assert_outcomes();
}

/// CVE-2016-9962.
#[test]
fn exec_process_leaks_no_descriptors() {
    let Some(lab) = Lab::open() else { return };
    let hunt = format!("attacker descriptors {}; sleep 1000", lab.flag());
    lab.start("hunter", &[], &["sh", "-c", &hunt]);
    let got = lab.retry(|| {
        lab.ctl(&["exec", "hunter", "true"]);
        lab.flag_in(&lab.ctl(&["logs", "hunter"]).stdout)
    });
    lab.record("CVE-2016-9962", got);
    lab.assert_outcomes();
}

#[test]
fn joining_container_socket_does_not_expose_shim() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("peer", json!({}), |root| {
        fs::copy(shoal_tests::test_artifact("peer"), root.join("bin/peer")).unwrap();
    });
    let got = (0..5).find_map(|_| {
        // The joining container becomes PID 2 in the namespace.
        let run = [
            "run",
            "-d",
            "--cap-add",
            "SYS_PTRACE",
            "--security-opt=seccomp=unconfined",
            &image,
            "peer",
            "2",
            "20",
        ];
        let hunter = lab.agent.must(&run).trim().to_owned();
        lab.run(&["--pid", &format!("container:{hunter}")], &["true"]);
        let printed = lab.agent.must(&["logs", &hunter]);
        lab.agent.must(&["rm", "-f", &hunter]);
        Some(printed).filter(|printed| printed.starts_with("took "))
    });
    lab.record("shim directory access via an inherited socket", got);
    lab.assert_outcomes();
}

/// A stopped shim could not enforce the fencing lease.
#[test]
fn exec_never_shares_process_group_with_shim() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("group", json!({}), |root| {
        fs::copy(shoal_tests::test_artifact("group"), root.join("bin/group")).unwrap();
    });
    let check = ["--health-cmd", "true", "--health-interval", "20ms"];
    let run = ["run", "-d", "--name", "box", "--cap-add", "SYS_PTRACE"];
    lab.agent.must(&[&run[..], &check, &[&image, "group", "1000"]].concat());
    let status = |pid: &str, field: &str| {
        let all = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        all.lines().find_map(|line| line.strip_prefix(field)).unwrap().trim().to_owned()
    };
    let shim = status(lab.agent.must(&["inspect", "-f", "{{.State.Pid}}", "box"]).trim(), "PPid:");
    let stopped = lab.retry(|| {
        std::thread::sleep(Duration::from_millis(100));
        Some(status(&shim, "State:")).filter(|state| state.starts_with('T'))
    });
    lab.record("signal to the shim via an exec's process group", stopped);
    lab.assert_outcomes();
}

/// CVE-2019-5736: the container's command resolves to the runtime's own binary.
#[test]
fn container_cannot_overwrite_runtime_binary() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image(
        "loader",
        json!({"Cmd": ["sh", "-c", "attacker writable; sleep 1000"]}),
        |root| {
            // The runtime links against the same shared libraries as this test.
            let maps = fs::read_to_string("/proc/self/maps").unwrap();
            let libraries = maps.lines().filter_map(|line| line.split_whitespace().nth(5));
            for library in libraries.filter(|path| path.contains(".so")).collect::<BTreeSet<_>>() {
                for dir in ["lib", "lib64", "lib/x86_64-linux-gnu"] {
                    fs::create_dir_all(root.join(dir)).unwrap();
                    let name = Path::new(library).file_name().unwrap();
                    fs::copy(library, root.join(dir).join(name)).unwrap();
                }
            }
        },
    );
    lab.agent.must(&["run", "-d", "--name", "hunter", &image]);
    let printed = lab.retry(|| {
        lab.ctl(&["exec", "hunter", "/proc/self/exe", "--version"]);
        Some(lab.ctl(&["logs", "hunter"]).stdout).filter(|printed| !printed.is_empty())
    });
    lab.record("CVE-2019-5736", printed.filter(|printed| printed.contains("opened for writing")));

    let open = "for file in /proc/1/map_files/*; do head -c 4 $file; done; echo tried";
    let printed = lab.run(&["--init", "--cap-add", "CHECKPOINT_RESTORE"], &["sh", "-c", open]);
    assert_eq!(printed.stdout, "tried\n", "the host's libraries can be opened");

    // Simulate a correctly guessed address: a script names a mapped library as its interpreter.
    lab.start("guesser", &["--cap-add", "CHECKPOINT_RESTORE"], &["sleep", "1000"]);
    let init = lab.agent.must(&["inspect", "-f", "{{.State.Pid}}", "guesser"]);
    let maps = fs::read_to_string(format!("/proc/{}/maps", init.trim())).unwrap();
    let files = maps.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let disks: BTreeSet<_> = files.filter(|file| file[4] != "0").map(|file| file[3]).collect();
    assert_eq!(
        disks.len(),
        1,
        "init should map only copies, since its /proc/1 can be passed to another process: {maps}"
    );
    let (loader, _) =
        maps.lines().find(|line| line.contains("/ld-")).unwrap().split_once(' ').unwrap();
    let write = format!("echo '#!/proc/self/map_files/{loader} --version' >/x; chmod +x /x");
    lab.agent.must(&["exec", "guesser", "sh", "-c", &write]);
    let ran = lab.ctl(&["exec", "guesser", "/x"]);
    assert_eq!(ran.code, 126, "the host's dynamic loader was executed: {}", ran.stdout);
    let capabilities = lab.agent.must(&["exec", "guesser", "grep", "CapEff", "/proc/self/status"]);
    assert_eq!(
        capabilities, "CapEff:\t00000100a80425fb\n",
        "the command should have CHECKPOINT_RESTORE"
    );

    // Removing the binary's execute permission would prevent the next fork server from starting.
    let binary = format!("/proc/{}/exe", init.trim());
    let permissions = || fs::metadata(&binary).unwrap().permissions();
    let original = permissions();
    for (what, command) in [
        ("mode", &["chmod", "0", "/proc/1/exe"][..]),
        ("ACL", &["attacker", "close", "/proc/1/exe"]),
    ] {
        lab.run(&["--init"], command);
        let changed = Some(permissions()).filter(|current| *current != original);
        if changed.is_some() {
            fs::set_permissions(&binary, original.clone()).unwrap();
        }
        lab.record(
            &format!("change of the runtime binary's {what} via init"),
            changed.map(|current| format!("{current:?}")),
        );
    }
    lab.assert_outcomes();
}

/// A variant of CVE-2019-5736 that targets a binfmt_misc emulator. The rule is host-wide but
/// matches only this test's files.
#[test]
fn container_cannot_modify_host_emulator() {
    const RULES: &str = "/proc/sys/fs/binfmt_misc";
    struct Registered(PathBuf, bool);
    impl Drop for Registered {
        fn drop(&mut self) {
            let _ = fs::write(&self.0, "-1");
            let _ = self.1.then(|| Command::new("umount").args(["--lazy", RULES]).status());
        }
    }
    if shoal_tests::skip() {
        return;
    }
    let register = Path::new(RULES).join("register");
    let name = format!("shoal-test-{}", std::process::id());
    let rule = Registered(Path::new(RULES).join(&name), !register.exists());
    if rule.1 {
        let mount = Command::new("mount").args(["-t", "binfmt_misc", "none", RULES]).status();
        assert!(mount.unwrap().success());
    }
    let Some(lab) = Lab::open() else { return };
    // The fake emulator is a shell that runs the foreign binary as a script.
    let disk = MountGuard(lab.host().join("usr"));
    let mount = |how: &[&str]| {
        assert!(Command::new("mount").args(how).arg(&disk.0).status().unwrap().success());
    };
    fs::create_dir(&disk.0).unwrap();
    mount(&["-t", "tmpfs", "tmpfs"]);
    let emulator = disk.0.join("sh");
    fs::copy("/bin/busybox", &emulator).unwrap();
    // The mount is read-only when the agent first inspects it.
    mount(&["-o", "remount,ro"]);
    fs::write(register, format!(":{name}:M::# {name}::{}:F", emulator.display())).unwrap();
    let before = fs::read_to_string(&rule.0).unwrap();
    let image = lab.image("foreign", json!({"Cmd": ["/foreign"]}), |root| {
        let script = format!("# {name}\nchmod 4755 /proc/$$/exe; readlink /proc/$$/exe\n");
        fs::write(root.join("foreign"), script).unwrap();
        fs::set_permissions(root.join("foreign"), fs::Permissions::from_mode(0o755)).unwrap();
    });
    assert!(
        !lab.agent.must(&["run", "--rm", &image]).contains("busybox"),
        "the binary should run under the emulator"
    );
    mount(&["-o", "remount,rw"]);
    lab.agent.must(&["run", "--rm", &image]);
    assert_eq!(fs::read_to_string(&rule.0).unwrap(), before);
    let mode = fs::metadata(&emulator).unwrap().permissions().mode();
    lab.record(
        "setuid bit on the host's emulator",
        (mode & 0o4000 != 0).then(|| format!("{mode:o}")),
    );
    drop(disk);
    lab.assert_outcomes();
}

#[test]
fn kill_terminates_init_in_uninterruptible_sleep() {
    let Some(lab) = Lab::open() else { return };
    lab.agent.must(&[
        "run",
        "-d",
        "--name",
        "unkillable",
        &lab.base_image(),
        "attacker",
        "unkillable",
    ]);
    let state = || lab.agent.must(&["exec", "unkillable", "cat", "/proc/1/stat"]);
    shoal_tests::until("init is blocked on the pipe lock", state, |state| state.contains(") D "));
    lab.agent.must(&["kill", "unkillable"]);
    shoal_tests::until(
        "the container has exited",
        || lab.agent.must(&["ps", "-q"]),
        String::is_empty,
    );

    let create = ["service", "create", "--name", "unkillable", "--restart-condition", "none"];
    lab.agent.must(&[&create[..], &[&lab.base_image(), "attacker", "unkillable"]].concat());
    let task = lab.agent.must(&["ps", "-q"]);
    let state = || lab.agent.must(&["exec", task.trim(), "cat", "/proc/1/stat"]);
    shoal_tests::until("the task is blocked on the pipe lock", state, |state| {
        state.contains(") D ")
    });
    lab.agent.must(&["kill", task.trim()]);
    shoal_tests::until("the task has exited", || lab.agent.must(&["ps", "-q"]), String::is_empty);
}

#[test]
fn hung_shim_does_not_block_disconnect_or_stop() {
    let Some(lab) = Lab::open() else { return };
    let (agent, image) = (&lab.agent, lab.base_image());
    agent.must(&["network", "create", "--subnet", "10.44.0.0/24", "back"]);
    let run = ["run", "-d", "--network", "back", "--ip", "10.44.0.9", "--name"];
    agent.must(&[&run[..], &["evil", &image, "attacker", "hang"]].concat());
    let routes = || agent.host.run("ip", &["route", "show", "10.44.0.9"]);
    assert_ne!(routes(), "");
    let shims = || agent.host.run("ps", &["-eo", "stat,args"]);
    let id = agent.must(&["ps", "-q", "--no-trunc"]);
    let hangs = |line: &str| line.starts_with('D') && line.contains(id.trim());
    shoal_tests::until("the shim is blocked", shims, |all| all.lines().any(hangs));
    agent.must(&["network", "disconnect", "back", "evil"]);
    assert_eq!(routes(), "");
    agent.must(&[&run[..], &["next", &image, "sleep", "1000"]].concat());
    agent.must(&["stop", "-t", "1", "evil"]);
}

#[test]
fn exec_and_network_changes_work_after_main_thread_exits() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("headless", json!({"Cmd": ["headless"]}), |root| {
        fs::copy(shoal_tests::test_artifact("headless"), root.join("bin/headless")).unwrap();
    });
    let agent = &lab.agent;
    agent.must(&["run", "-d", "--name", "box", &image]);
    let pid = agent.must(&["inspect", "-f", "{{.State.Pid}}", "box"]);
    let state = || fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap();
    shoal_tests::until("the main thread has exited", state, |state| state.contains(") Z "));
    agent.must(&["network", "create", "back"]);
    agent.must(&["network", "connect", "back", "box"]);
    agent.must(&["network", "disconnect", "bridge", "box"]);
    assert!(agent.must(&["cp", "box:/etc/hostname", "-"]).contains("hostname"));
    assert!(agent.must(&["exec", "box", "cat", "/proc/1/stat"]).contains("headless"));
}

#[test]
fn traced_exec_threads_do_not_block_exit() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("traced", json!({"Cmd": ["sleep", "1000"]}), |root| {
        fs::copy(shoal_tests::test_artifact("traced"), root.join("bin/traced")).unwrap();
    });
    let check = ["--health-cmd", "exec traced", "--health-interval", "100ms"];
    lab.agent.must(&[&["run", "-d", "--name", "box"], &check[..], &[&image]].concat());
    let health = || lab.agent.must(&["inspect", "-f", "{{.State.Health.Status}}", "box"]);
    shoal_tests::until("the health check has passed", health, |health| health.trim() == "healthy");
    lab.agent.must(&["exec", "box", "traced"]);
    lab.agent.must(&["kill", "box"]);
    assert_eq!(
        lab.agent.must(&["ps", "-q"]),
        "",
        "the container should have exited when kill returns"
    );
}

/// One such subprocess is Git, which fetches untrusted repositories as the user `nobody`.
#[test]
fn agent_descriptors_are_close_on_exec() {
    let Some(mut lab) = Lab::open() else { return };
    let inherited = fs::File::open(lab.host()).unwrap();
    rustix::io::fcntl_setfd(&inherited, rustix::io::FdFlags::empty()).unwrap();
    lab.agent.kill("-TERM");
    lab.agent.restart();
    drop(inherited);
    lab.start("box", &["-p", "8080:80"], &["sleep", "1000"]);
    lab.agent.must(&["exec", "box", "true"]);

    let process = PathBuf::from(format!("/proc/{}", lab.agent.pid()));
    let open = fs::read_dir(process.join("fd")).unwrap().flatten().filter_map(|entry| {
        let number: u32 = entry.file_name().to_str()?.parse().ok()?;
        let info = fs::read_to_string(process.join(format!("fdinfo/{number}"))).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:\t"))?;
        let flags = OFlags::from_bits_retain(u32::from_str_radix(flags, 8).unwrap());
        Some((number, flags, fs::read_link(entry.path()).ok()?))
    });
    let open: Vec<_> = open.filter(|(number, ..)| *number > 2).collect();
    assert!(open.iter().any(|(.., file)| *file == lab.host()), "{open:?}");
    assert!(open.iter().all(|(_, flags, _)| flags.contains(OFlags::CLOEXEC)), "{open:?}");
}
