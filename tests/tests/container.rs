//! End-to-end tests of standalone containers: the equivalents of `docker run` and related commands.

#![allow(clippy::unwrap_used)]

mod files;
mod interrupted;
mod kernel;
mod output;
mod repair;
mod restarts;
mod selinux;

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

use serde_json::Value;
use shoal_tests::{Agent, CdiFile, binary, serial_guard, skip, until};

/// Starts an agent with a busybox image.
fn start() -> Agent {
    let agent = Agent::start();
    agent.import_busybox();
    agent
}

fn run(agent: &Agent, args: &[&str]) -> String {
    agent.must(&[&["run", "--rm"][..], args].concat())
}

fn inspect(agent: &Agent, name: &str) -> Value {
    let text = agent.must(&["inspect", "--format", "api", name]);
    serde_json::from_str::<Value>(&text).unwrap()[0].clone()
}

fn state(agent: &Agent, name: &str) -> String {
    let text = agent.must(&["ps", "-a", "--filter", &format!("name={name}"), "--format", "api"]);
    let containers: Value = serde_json::from_str(&text).unwrap();
    let status = containers[0]["state"]["status"].as_str().unwrap_or("CONTAINER_STATUS_CREATED");
    status.trim_start_matches("CONTAINER_STATUS_").to_lowercase()
}

#[test]
fn run_returns_exit_code_and_cleans_up() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let before = agent.leftovers();
    assert_eq!(run(&agent, &["busybox", "echo", "hello"]), "hello\n");
    agent.expect_exit(7, &["run", "--rm", "busybox", "sh", "-c", "exit 7"]);
    agent.expect_exit(137, &["run", "--rm", "--init", "busybox", "sh", "-c", "kill -9 $$"]);
    let missing = agent.expect_exit(127, &["run", "--rm", "busybox", "nowhere"]);
    assert!(missing.stderr.contains("\"nowhere\": executable file not found"), "{missing:#?}");
    let plain = agent.expect_exit(126, &["run", "--rm", "busybox", "/etc/passwd"]);
    assert!(plain.stderr.contains("not executable"), "{plain:#?}");
    let both =
        agent.expect_exit(0, &["run", "--rm", "busybox", "sh", "-c", "echo out; echo err >&2"]);
    assert_eq!((both.stdout.as_str(), both.stderr.as_str()), ("out\n", "err\n"));
    // Invalid options are rejected before the container starts.
    for (args, expected) in [
        (&["--cap-add", "NOTHING"][..], "unknown capability"),
        (&["--stop-signal", "SIGNOTHING"], "invalid signal"),
        (&["--sysctl", "kernel.hostname=x"], "is not namespaced"),
        (&["--sysctl", "kernel.shmmni=77", "--ipc", "host"], "shares its IPC namespace"),
        (&["--sysctl", "net.ipv4.ip_default_ttl=9", "--network", "host"], "shares its network"),
        (&["--device", "/dev/nowhere"], "/dev/nowhere"),
        (&["--ulimit", "nothing=1"], "unknown resource limit"),
        (&["--security-opt", "magic=1"], "unknown security option"),
        (&["--network", "nowhere"], "no such network: nowhere"),
        (&["--pid", "container:nobody"], "no such container: nobody"),
        (&["--log-driver", "pigeon"], "log driver \"pigeon\""),
        (&["--restart", "always"], "--rm"),
        (&["-v", "/nowhere/at/all:relative"], "relative"),
        (&["--name", "not a name"], "invalid container name"),
        (&["--memory", "64m", "--memory-swap", "32m"], "lower than the memory limit"),
    ] {
        let args = [&["run", "--rm"][..], args, &["busybox", "true"]].concat();
        let refused = agent.expect_exit(125, &args);
        assert!(refused.stderr.contains(expected), "{args:?}: want {expected:?} in {refused:#?}");
    }
    let unknown = agent.expect_exit(125, &["run", "--rm", "127.0.0.1:9/nothing", "true"]);
    assert!(unknown.stderr.contains("127.0.0.1:9"), "{unknown:#?}");
    assert_eq!(agent.must(&["ps", "-aq"]), "");
    agent.kill("-TERM");
    assert_eq!(agent.leftovers(), before, "the host should be unchanged");
}

#[test]
fn stdio_and_tty_are_connected_to_container() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let socket = format!("unix://{}", agent.dir().join("run/shoal.sock").display());
    // Echo 1 MiB through the container.
    let mut child = Command::new(binary("ctl"))
        .args(["--host", &socket, "run", "--rm", "-i", "busybox", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let bytes = "0123456789abcdef".repeat(64 << 10);
    let mut stdin = child.stdin.take().unwrap();
    let sent = bytes.clone();
    let writer = std::thread::spawn(move || stdin.write_all(sent.as_bytes()).unwrap());
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    assert!(output.stdout == bytes.as_bytes(), "the output should equal the input");
    // Run under a PTY from script(1). Type only after the marker appears, when the terminal is
    // attached to the container.
    let on_terminal = |line: &str, marker: &str, typed: &str| {
        let line = format!("{} --host {socket} {line}", binary("ctl").display());
        let mut child = Command::new("timeout")
            .args(["30", "script", "-qfec", &line, "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let mut stdout = child.stdout.take().unwrap();
        let mut text = Vec::new();
        let mut buffer = [0; 4096];
        let mut is_typed = false;
        loop {
            if !is_typed && String::from_utf8_lossy(&text).contains(marker) {
                stdin.write_all(typed.as_bytes()).unwrap();
                stdin.flush().unwrap();
                is_typed = true;
            }
            match stdout.read(&mut buffer) {
                Ok(0) | Err(_) => break,
                Ok(count) => text.extend_from_slice(&buffer[..count]),
            }
        }
        let status = child.wait().unwrap();
        (status.code(), String::from_utf8_lossy(&text).into_owned())
    };
    let (code, text) = on_terminal(
        "run --rm -it busybox sh -c 'test -t 0 && tty; read x; echo got $x; exit 5'",
        "/dev/pts/0",
        "typed\r",
    );
    assert_eq!(code, Some(5), "{text}");
    assert!(text.contains("/dev/pts/0") && text.contains("got typed"), "{text}");
    // The detach keys leave the container running, and attach reconnects to it.
    let (code, text) = on_terminal("run -it --name kept busybox sh", "# ", "\x10\x11");
    assert_eq!(code, Some(0), "{text}");
    assert_eq!(state(&agent, "kept"), "running");
    let (code, text) = on_terminal("attach kept", "", "echo 1$((1+1))3; exit 9\r");
    assert_eq!(code, Some(9), "{text}");
    assert!(text.contains("123"), "{text}");
    until("the exit is recorded", || state(&agent, "kept"), |state| state == "exited");
    // exec on a terminal
    agent.must(&["run", "-d", "--name", "box", "--init", "busybox", "sleep", "1000"]);
    let (code, text) = on_terminal("exec -it box sh -c 'tty; exit 4'", "", "");
    assert!(code == Some(4) && text.contains("/dev/pts/"), "{code:?} {text}");
    let refused = agent.expect_exit(1, &["run", "--rm", "-it", "busybox", "sh"]);
    assert!(refused.stderr.contains("not a terminal"), "{refused:#?}");
    let first = agent.must(&["exec", "box", "cat", "/proc/1/cmdline"]);
    assert!(!first.contains("/shoal"), "init's command line leaks a host path: {first:?}");
}

/// An exec process must exit when its client is killed, is interrupted or loses its terminal.
#[test]
fn exec_exits_with_its_client() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--name", "box", "busybox", "sleep", "600"]);
    let sleepers = || agent.must(&["top", "box"]).matches("sleep 500").count();
    let ctl = binary("ctl").display().to_string();
    let socket = format!("unix://{}", agent.socket().display());
    let begin = |options: &str| {
        let line = format!("exec {ctl} --host {socket} exec {options} box sh -c 'sleep 500; true'");
        let mut command = match options.contains('t') {
            true => Command::new("script"),
            false => Command::new("sh"),
        };
        let flag = if options.contains('t') { "-qfec" } else { "-c" };
        command.args([flag, &line]).args(options.contains('t').then_some("/dev/null"));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // Both the shell and its child match.
        until("the process is running", sleepers, |count| *count == 2);
        child
    };
    let send = |signal: &str, pid: u32| {
        assert!(Command::new("kill").args([signal, &pid.to_string()]).status().unwrap().success());
    };
    for (options, signal, code) in [
        ("", "-KILL", None),
        ("-i", "-KILL", None),
        ("-it", "-KILL", None),
        ("-i", "-INT", Some(130)),
    ] {
        let mut child = begin(options);
        send(signal, child.id());
        assert_eq!(child.wait().unwrap().code(), code, "{options} {signal}");
        until(&format!("{options} {signal}: the exec has exited"), sleepers, |count| *count == 0);
    }
    agent.must(&["exec", "-d", "box", "sleep", "500"]);
    assert_eq!(sleepers(), 1, "a detached exec should keep running");
    // The stdio relay can outlive the container, so it must stay out of the container's mount
    // namespace.
    let mounts = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
    let own = mounts(&inspect(&agent, "box")["summary"]["state"]["pid"].to_string()).unwrap();
    let inside = || {
        let all = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.file_name());
        all.filter(|pid| mounts(&pid.to_string_lossy()).as_ref() == Some(&own)).count()
    };
    until("only the two commands are in the mount namespace", inside, |count| *count == 2);
    // The stdin of a container created with -i closes when the attached client's stdin closes.
    agent.must(&["create", "-i", "--name", "reader", "busybox", "cat"]);
    let mut child = Command::new(&ctl)
        .args(["--host", &socket, "start", "-ai", "reader"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"to the end").unwrap();
    let child = std::cell::RefCell::new(child);
    let ended = || child.borrow_mut().try_wait().unwrap();
    until("the container exits on EOF", ended, |status| {
        status.is_some_and(|status| status.success())
    });
}

#[test]
fn logs_follow_handles_rotation_and_long_lines() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let line = "echo ready; until [ -e /go ]; do sleep 0.1; done; i=0; while [ $i -lt 3000 ]; do i=$((i+1)); echo \
                \"a line of a log that is full soon: $i\"; done; head -c 300000 /dev/zero | tr '\\0' x; echo";
    let limits = ["--log-opt", "max-size=10k", "--log-opt", "max-file=1"];
    let args = [&["run", "-d", "--name", "chatty"][..], &limits, &["busybox", "sh", "-c", line]];
    agent.must(&args.concat());
    let mut follower = Command::new(binary("ctl"))
        .args(["--host", &format!("unix://{}", agent.socket().display()), "logs", "-f", "chatty"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(follower.stdout.take().unwrap()).lines();
    assert_eq!(output.next().unwrap().unwrap(), "ready");
    agent.must(&["exec", "chatty", "touch", "/go"]);
    let lines: Vec<String> = output.map(Result::unwrap).collect();
    assert!(follower.wait().unwrap().success());
    assert_eq!(lines.len(), 3001, "{:?}", lines.first());
    assert!(lines[2999].ends_with(": 3000") && lines[3000].len() == 300_000);
}

#[test]
fn container_lifecycle_transitions() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let line = "trap 'echo told; exit 6' TERM; echo up; while true; do sleep 0.05; done";
    let id = agent.must(&["create", "--name", "one", "busybox", "sh", "-c", line]);
    assert_eq!(state(&agent, "one"), "created");
    assert_eq!(agent.must(&["ps", "-q"]), "");
    agent.must(&["start", "one"]);
    until("the container has started", || agent.must(&["logs", "one"]), |logs| logs == "up\n");
    assert_eq!(state(&agent, "one"), "running");
    agent.must(&["pause", "one"]);
    assert_eq!(state(&agent, "one"), "paused");
    let paused = agent.ctl(&["exec", "one", "true"]);
    assert!(paused.code == 1 && paused.stderr.contains("paused"), "{paused:#?}");
    agent.must(&["unpause", "one"]);
    agent.must(&["stop", "one"]);
    assert_eq!(agent.must(&["logs", "one"]), "up\ntold\n");
    assert_eq!(agent.must(&["wait", "one"]), "6\n");
    agent.must(&["restart", "one"]);
    until(
        "the container has restarted",
        || agent.must(&["logs", "-n", "1", "one"]),
        |logs| logs == "up\n",
    );
    agent.must(&["rename", "one", "two"]);
    let taken = agent.ctl(&["create", "--name", "two", "busybox"]);
    assert!(taken.code == 1 && taken.stderr.contains("\"two\""), "{taken:#?}");
    let running = agent.ctl(&["rm", "two"]);
    assert!(running.code == 1 && running.stderr.contains("is running"), "{running:#?}");
    agent.must(&["kill", "two"]);
    assert_eq!(agent.must(&["wait", "two"]), "137\n");
    // An ID prefix is sufficient.
    agent.must(&["rm", &id[..8]]);
    assert_eq!(agent.must(&["ps", "-aq"]), "");
    let gone = agent.ctl(&["inspect", "--format", "api", "two"]);
    assert!(gone.code == 1 && gone.stderr.contains("no such object: two"), "{gone:#?}");
}

#[test]
fn run_options_match_docker() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let file = agent.file("variables", "# comment\nFROM_FILE=1\n");
    let shown = |args: &[&str]| run(&agent, args);
    assert_eq!(shown(&["-e", "A=b c", "busybox", "sh", "-c", "echo $A"]), "b c\n");
    assert_eq!(shown(&["--env-file", &file, "busybox", "sh", "-c", "echo $FROM_FILE"]), "1\n");
    assert_eq!(shown(&["-u", "web", "busybox", "id", "-un"]), "web\n");
    assert_eq!(shown(&["-u", "1234:5678", "--group-add", "9", "busybox", "id", "-G"]), "5678 9\n");
    assert_eq!(shown(&["-w", "/made/here", "busybox", "pwd"]), "/made/here\n");
    assert_eq!(shown(&["--entrypoint", "echo", "busybox", "x"]), "x\n");
    assert_eq!(shown(&["-h", "named", "busybox", "hostname"]), "named\n");
    assert_eq!(
        shown(&[
            "--shm-size",
            "8m",
            "busybox",
            "sh",
            "-c",
            "df /dev/shm | tail -1 | awk '{print $2}'"
        ]),
        "8192\n"
    );
    assert_eq!(
        shown(&["--ulimit", "nofile=77:99", "busybox", "sh", "-c", "ulimit -n; ulimit -Hn"]),
        "77\n99\n"
    );
    assert_eq!(
        shown(&[
            "--sysctl",
            "net.ipv4.ip_default_ttl=33",
            "busybox",
            "cat",
            "/proc/sys/net/ipv4/ip_default_ttl"
        ]),
        "33\n"
    );
    assert_eq!(
        shown(&["--oom-score-adj", "321", "busybox", "cat", "/proc/self/oom_score_adj"]),
        "321\n"
    );
    for file in ["/x", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf"] {
        agent.expect_exit(1, &["run", "--rm", "--read-only", "busybox", "touch", file]);
    }
    agent.expect_exit(
        0,
        &["run", "--rm", "--read-only", "--tmpfs", "/t", "busybox", "touch", "/t/x"],
    );
    let host = agent.dir().join("shared");
    fs::create_dir(&host).unwrap();
    let bind = format!("{}:/in", host.display());
    shown(&["-v", &bind, "busybox", "sh", "-c", "echo kept >/in/file"]);
    assert_eq!(fs::read_to_string(host.join("file")).unwrap(), "kept\n");
    let read_only = format!("{bind}:ro");
    agent.expect_exit(1, &["run", "--rm", "-v", &read_only, "busybox", "touch", "/in/x"]);
    let absent = ["--mount", "type=bind,src=/nowhere/at/all,dst=/in", "busybox", "true"];
    let absent = agent.expect_exit(125, &[&["run", "--rm"][..], &absent].concat());
    assert!(absent.stderr.contains("/nowhere/at/all"), "{absent:#?}");
    shown(&["-v", "vol:/v", "busybox", "sh", "-c", "echo 1 >/v/x"]);
    assert_eq!(shown(&["-v", "vol:/v:ro", "busybox", "cat", "/v/x"]), "1\n");
    let capabilities = |args: &[&str]| {
        shown(&[args, &["busybox", "grep", "CapEff", "/proc/self/status"]].concat())
    };
    assert!(capabilities(&[]).contains("00000000a80425fb"));
    assert!(capabilities(&["--cap-drop", "ALL"]).contains("0000000000000000"));
    assert!(capabilities(&["--cap-drop", "ALL", "--cap-add", "KILL"]).contains("0000000000000020"));
    let seccomp = |args: &[&str]| {
        shown(
            &[args, &["busybox", "grep", "-E", "Seccomp:|NoNewPrivs", "/proc/self/status"]]
                .concat(),
        )
    };
    assert_eq!(seccomp(&[]), "NoNewPrivs:\t0\nSeccomp:\t2\n");
    assert_eq!(seccomp(&["--security-opt", "no-new-privileges"]), "NoNewPrivs:\t1\nSeccomp:\t2\n");
    assert_eq!(seccomp(&["--security-opt", "seccomp=unconfined"]), "NoNewPrivs:\t0\nSeccomp:\t0\n");
    let profile = agent.file(
        "profile.json",
        r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]}"#,
    );
    let profile = format!("seccomp={profile}");
    agent.expect_exit(1, &["run", "--rm", "--security-opt", &profile, "busybox", "mkdir", "/x"]);
    assert_eq!(
        shown(&["--add-host", "other:192.0.2.9", "busybox", "grep", "other", "/etc/hosts"]),
        "192.0.2.9\tother\n"
    );
    let resolver = |network: &str| {
        let server = ["--network", network, "--dns", "192.0.2.53"];
        shown(&[&server[..], &["busybox", "cat", "/etc/resolv.conf"]].concat())
    };
    assert!(resolver("host").contains("nameserver 192.0.2.53"));
    // The container queries the node's DNS server, which forwards to the --dns server.
    assert!(!resolver("bridge").contains("192.0.2.53"));
    let privileged = shown(&[
        "--privileged",
        "busybox",
        "sh",
        "-c",
        "ls /dev | wc -l; mount -t tmpfs x /tmp && echo mounted",
    ]);
    assert!(privileged.contains("mounted"), "{privileged}");
    let device = ["--device", "/dev/null:/dev/nothing:r", "busybox", "ls", "/dev/nothing"];
    assert_eq!(shown(&device), "/dev/nothing\n");
    assert_eq!(shown(&["--network", "none", "busybox", "sh", "-c", "ls /sys/class/net"]), "lo\n");
    assert!(shown(&["--network", "host", "busybox", "ls", "/sys/class/net"]).contains("up0"));
    let limit = ["-m", "64m", "--pids-limit", "50", "--cpus", "0.5", "-d", "--name", "limited"];
    agent.must(&[&["run"][..], &limit, &["busybox", "sleep", "1000"]].concat());
    let stats: Value =
        serde_json::from_str(&agent.must(&["stats", "--no-stream", "--format", "api", "limited"]))
            .unwrap();
    assert_eq!(stats[0]["memoryLimitBytes"], "67108864", "{stats}");
    agent.must(&["update", "--memory", "128m", "limited"]);
    let shared = |kind: &str, mode: &str| {
        let option = format!("--{kind}");
        shown(&[&option, mode, "busybox", "readlink", &format!("/proc/self/ns/{kind}")])
    };
    let first = agent.must(&["exec", "limited", "readlink", "/proc/self/ns/pid"]);
    assert_eq!(shared("pid", "container:limited"), first);
    let first = agent.must(&["exec", "limited", "readlink", "/proc/self/ns/net"]);
    let second =
        shown(&["--network", "container:limited", "busybox", "readlink", "/proc/self/ns/net"]);
    assert_eq!(second, first);
    // The hostname is shared too, so that it resolves.
    let both = ["run", "--rm", "--network", "container:limited", "busybox", "hostname"];
    assert_eq!(agent.must(&both), agent.must(&["exec", "limited", "hostname"]));
}

#[test]
fn run_like_copies_service_and_stack_rm_removes_volumes() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let _ = agent.file("key", "hush");
    let stack = r#"
services:
  web:
    {image: busybox, init: true, environment: {LEVEL: info}, volumes: ["data:/data"], secrets: [key],
     configs: [{source: page, target: /etc/page}], command: [sh, -c, "echo served >/data/by; exec sleep 1000"]}
volumes: {data: {}}
secrets: {key: {file: ./key}}
configs: {page: {template_driver: golang, content: '{{.Service.Name}}.{{.Task.Slot}} {{secret "key"}}'}}
"#;
    let file = agent.file("app.yml", stack);
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
    let shown = run(
        &agent,
        &["--like", "app_web", "-e", "A=b", "sh", "-c", "cat /data/by; echo $LEVEL $A"],
    );
    assert_eq!(shown, "served\ninfo b\n");
    let like_args =
        ["--like", "app_web", "--network", "none", "cat", "/run/secrets/key", "/etc/page"];
    assert_eq!(run(&agent, &like_args), "hushapp_web.1 hush");
    // Without a task, the secrets and configs come from the local manager.
    agent.must(&["service", "scale", "app_web=0"]);
    assert_eq!(run(&agent, &like_args), "hushapp_web.1 hush");
    let own = ["--like", "app_web", "--network", "none", "--tmpfs", "/etc/page", "ls", "/etc/page"];
    assert_eq!(run(&agent, &own), "", "explicit options should override the service's");
    assert_eq!(agent.must(&["volume", "ls", "-q"]), "app_data\n");
    agent.must(&["stack", "rm", "-v", "--force", "app"]);
    assert_eq!(agent.must(&["volume", "ls", "-q"]), "");
}

#[test]
fn container_runs_in_user_namespace() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let remapped = |args: &[&str]| run(&agent, &[&["--userns", "remapped"], args].concat());
    let shown = remapped(&[
        "-v",
        "kept:/data",
        "--hostname=remapped",
        "busybox",
        "sh",
        "-c",
        "cat /proc/self/uid_map; echo 1 >/data/x; ping -c 1 $(hostname -i) >/dev/null && id -u",
    ]);
    assert!(shown.ends_with("\n0\n"), "{shown}");
    // The volume also works in a container without a user namespace.
    let listed = run(&agent, &["-v", "kept:/data", "busybox", "ls", "-ln", "/data/x"]);
    assert!(listed.contains(" 0        0 "), "{listed}");
    agent.must(&["run", "-d", "--userns", "remapped", "--name", "own", "busybox", "sleep", "1000"]);
    assert_eq!(agent.must(&["exec", "own", "id", "-u"]), "0\n");
    // Containers get different ID ranges because many kernel limits are per user. Containers that
    // share namespaces share a range.
    let users = |options: &[&str]| {
        let map = remapped(&[options, &["busybox", "cat", "/proc/self/uid_map"]].concat());
        map.split_whitespace().nth(1).unwrap().parse::<u32>().unwrap()
    };
    let several: BTreeSet<u32> = (0..4).map(|_| users(&[])).collect();
    assert!(several.len() > 1 && several.iter().all(|first| first % 65_536 == 0), "{several:?}");
    let own = agent.must(&["exec", "own", "cat", "/proc/self/uid_map"]);
    let own = own.split_whitespace().nth(1).unwrap().parse::<u32>().unwrap();
    assert_eq!(users(&["--pid", "container:own"]), own);
    let joins = ["run", "--rm", "--network", "container:own", "busybox", "true"];
    assert!(agent.expect_exit(125, &joins).stderr.contains("full privileges over that network"));
    remapped(&joins[2..]);
    // The check uses the owner of the network namespace, not the user namespace of the named
    // container.
    let run_detached = |name, options: &[&str]| {
        agent.must(
            &[&["run", "-d", "--name", name], options, &["busybox", "sleep", "1000"]].concat(),
        );
    };
    run_detached("between", &["--network", "container:own", "--cap-add", "NET_ADMIN"]);
    agent.expect_exit(125, &["run", "--rm", "--network", "container:between", "busybox", "true"]);
    run_detached("host-owned", &[]);
    run_detached("guest", &["--network", "container:host-owned", "--userns", "remapped"]);
    agent.must(&["run", "--rm", "--network", "container:guest", "busybox", "true"]);
    agent.must(&["rm", "-f", "between", "guest", "host-owned"]);
    // With a bind mount the ID range is fixed, so the host directory can be chowned in advance.
    let shared = agent.dir().join("shared");
    fs::create_dir(&shared).unwrap();
    assert_eq!(users(&["-v", &format!("{}:/shared", shared.display())]), 1_342_177_280);
    // A volume backed by a host directory behaves like a bind mount.
    let device = format!("device={}", shared.display());
    agent.must(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "bound"]);
    let touch =
        ["run", "--rm", "--userns", "remapped", "-v", "bound:/data", "busybox", "touch", "/data/x"];
    assert_ne!(agent.ctl(&touch).code, 0);
    assert_eq!(fs::read_dir(&shared).unwrap().count(), 0);
    let file = agent.file("in", "content");
    agent.must(&["cp", &file, "own:/etc/in"]);
    let listed = agent.must(&["exec", "own", "ls", "-ln", "/etc/in"]);
    assert!(listed.contains(" 0        0 "), "{listed}");
    for option in [&["--privileged"][..], &["--network", "host"], &["--pid", "host"]] {
        let args = [&["run", "--rm", "--userns", "remapped"], option, &["busybox", "true"]];
        let refused = agent.expect_exit(125, &args.concat());
        assert!(refused.stderr.contains("--userns host"), "{refused:#?}");
    }
}

#[test]
fn cdi_devices_are_injected() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let hook = agent.file("hook", "#!/bin/sh\ncat >\"$OUT\"\ngrep -q '\"root\"' \"$(dirname \"$OUT\")/run/containers/\"*/config.json\n");
    fs::set_permissions(&hook, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let out = agent.dir().join("state");
    let file = agent.file("driver", "a driver");
    let text = format!(
        r#"{{"cdiVersion": "0.6.0", "kind": "test.shoal/gpu", "devices": [{{"name": "0", "containerEdits": {{
            "env": ["GPU=0"],
            "deviceNodes": [{{"path": "/dev/gpu0", "hostPath": "/dev/zero", "permissions": "r"}}],
            "mounts": [{{"hostPath": "{file}", "containerPath": "/usr/lib/driver", "options": ["ro", "bind"]}}],
            "additionalGids": [4321],
            "hooks": [{{"hookName": "createContainer", "path": "{hook}", "args": ["hook"], "env": ["OUT={}", "PATH=/usr/bin:/bin"]}}]
        }}}}]}}"#,
        out.display()
    );
    let description = CdiFile::for_gpus(&text);
    let shown = run(
        &agent,
        &[
            "--device",
            "test.shoal/gpu=0",
            "busybox",
            "sh",
            "-c",
            "echo $GPU; head -c 3 /dev/gpu0 | wc -c; cat /usr/lib/driver; echo; id -G",
        ],
    );
    assert_eq!(shown, "0\n3\na driver\n0 4321\n");
    let state: Value = serde_json::from_str(&fs::read_to_string(&out).unwrap()).unwrap();
    assert_eq!(state["status"], "creating");
    assert!(state["pid"].as_i64().is_some_and(|pid| pid > 1), "{state}");
    fs::write(&hook, "#!/bin/sh\necho broken >&2\nexit 3\n").unwrap();
    let failed = ["run", "--rm", "--device", "test.shoal/gpu=0", "busybox", "true"];
    let failed = agent.expect_exit(125, &failed);
    assert!(failed.stderr.contains("broken"), "{failed:#?}");
    let unknown = agent.expect_exit(125, &["run", "--rm", "--gpus", "device=7", "busybox", "true"]);
    assert!(unknown.stderr.contains("test.shoal/gpu=7"), "{unknown:#?}");
    assert!(
        unknown.stderr.contains("test.shoal/gpu=0"),
        "the error should list the available devices: {unknown:#?}"
    );
    assert_eq!(agent.must(&["ps", "-aq"]), "");
    drop(description);
}

#[test]
fn published_ports_forward_to_container() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let serve = "echo page >/index.html; exec httpd -f -p 80 -h /";
    agent.must(&["run", "-d", "--name", "web", "-p", "8090:80", "busybox", "sh", "-c", serve]);
    let get = || agent.host.get_from_outside(8090, "/");
    until("the port responds externally", get, |page| page.as_deref() == Some("page\n"));
    until(
        "the port responds on loopback",
        || agent.host.get_from_loopback(8090, "/"),
        Option::is_some,
    );
    assert_eq!(agent.must(&["port", "web", "80"]), "0.0.0.0:8090\n");
    let taken = agent.ctl(&["run", "-d", "-p", "8090:81", "busybox", "sleep", "1"]);
    assert!(taken.code == 125 && taken.stderr.contains("8090"), "{taken:#?}");
    // Containers on the same node resolve each other by name.
    let page = run(&agent, &["busybox", "wget", "-q", "-O", "-", "http://web/"]);
    assert_eq!(page, "page\n");
    agent.must(&["rm", "-f", "web"]);
    until("the port is closed", get, Option::is_none);
}

#[test]
fn unhealthy_container_is_checked_at_most_once_per_second() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let check = ["--health-cmd", "cat /proc/uptime >>/times; false", "--health-interval", "1ms"];
    let unhealthy = ["--health-retries", "1", "--name", "ill", "busybox", "sleep", "1000"];
    agent.must(&[&["run", "-d"][..], &check, &unhealthy].concat());
    let times = || agent.ctl(&["exec", "ill", "cut", "-d ", "-f1", "/times"]).stdout;
    let times = until("three health checks have run", times, |times| times.lines().count() >= 3);
    let seconds: Vec<f64> = times.lines().map(|line| line.parse().unwrap()).collect();
    assert!(seconds[2] - seconds[1] > 0.9, "{times}");
}

#[test]
fn restart_policies_health_and_oom_kill() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let failing = ["run", "-d", "--name", "retry", "--restart", "on-failure:2", "busybox"];
    agent.must(&[&failing[..], &["sh", "-c", "echo try; exit 3"]].concat());
    until(
        "the retries are exhausted",
        || agent.must(&["logs", "retry"]),
        |logs| logs.lines().count() == 3,
    );
    until("the container has exited", || state(&agent, "retry"), |state| state == "exited");
    assert_eq!(inspect(&agent, "retry")["summary"]["state"]["restartCount"], 2);
    let always = ["run", "-d", "--name", "always", "--restart", "always", "busybox"];
    agent.must(&[&always[..], &["sh", "-c", "sleep 0.1"]].concat());
    until(
        "the container restarts twice",
        || inspect(&agent, "always")["summary"]["state"]["restartCount"].clone(),
        |count| count.as_u64() >= Some(2),
    );
    agent.must(&["stop", "-t", "1", "always"]);
    assert_eq!(state(&agent, "always"), "exited");
    let check = ["--health-cmd", "test -e /tmp/well", "--health-interval", "100ms"];
    let unhealthy = ["--health-retries", "2", "--name", "ill", "busybox", "sleep", "1000"];
    agent.must(&[&["run", "-d"][..], &check, &unhealthy].concat());
    let health = || inspect(&agent, "ill")["summary"]["state"]["health"].clone();
    until("the container is unhealthy", health, |health| *health == "HEALTH_UNHEALTHY");
    agent.must(&["exec", "ill", "sh", "-c", "mkdir -p /tmp && touch /tmp/well"]);
    until("the container is healthy", health, |health| *health == "HEALTH_HEALTHY");
    let eat = "x=$(head -c 200000000 /dev/zero | tr '\\0' x)";
    let killed = agent.ctl(&["run", "--name", "eater", "-m", "20m", "busybox", "sh", "-c", eat]);
    assert_ne!(killed.code, 0, "{killed:#?}");
    assert_eq!(inspect(&agent, "eater")["summary"]["state"]["oomKilled"], true);
}

#[test]
fn standalone_containers_survive_agent_crash() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = start();
    let line = "n=0; while true; do n=$((n+1)); echo line $n; sleep 0.02; done";
    agent.must(&["run", "-d", "--name", "talker", "-p", "8091:80", "busybox", "sh", "-c", line]);
    agent.must(&["run", "-d", "--name", "brief", "busybox", "sh", "-c", "sleep 0.5; exit 8"]);
    let pid = inspect(&agent, "talker")["summary"]["state"]["pid"].clone();
    let followed = agent.dir().join("followed");
    let socket = format!("unix://{}", agent.dir().join("run/shoal.sock").display());
    let mut follower = Command::new(binary("ctl"))
        .args(["--host", &socket, "logs", "-f", "talker"])
        .stdout(fs::File::create(&followed).unwrap())
        .spawn()
        .unwrap();
    until(
        "the follower receives output",
        || fs::read_to_string(&followed).unwrap(),
        |text| text.contains("line 1"),
    );
    agent.kill("-9");
    let brief = || fs::read_dir(agent.dir().join("run/containers")).unwrap().count();
    assert!(brief() > 0);
    agent.restart();
    assert_eq!(
        inspect(&agent, "talker")["summary"]["state"]["pid"],
        pid,
        "the container should not have restarted"
    );
    until(
        "the short-lived container's exit is recorded",
        || state(&agent, "brief"),
        |state| state == "exited",
    );
    assert_eq!(inspect(&agent, "brief")["summary"]["state"]["exitCode"], 8);
    let count = |agent: &Agent| agent.must(&["logs", "talker"]).lines().count();
    let seen = count(&agent);
    until("the container keeps logging", || count(&agent), |now| *now > seen);
    let logs = agent.must(&["logs", "talker"]);
    for (number, line) in logs.lines().enumerate() {
        assert_eq!(line, format!("line {}", number + 1), "no line is lost");
    }
    assert_eq!(agent.must(&["exec", "talker", "echo", "exec works"]), "exec works\n");
    // Now without a crash, as for an upgrade.
    agent.kill("-TERM");
    agent.restart();
    let last = count(&agent);
    until(
        "the follower catches up",
        || fs::read_to_string(&followed).unwrap().lines().count(),
        |lines| *lines > last,
    );
    agent.must(&["rm", "-f", "talker", "brief"]);
    assert!(follower.wait().unwrap().success(), "the follower should exit with the container");
    for (number, line) in fs::read_to_string(&followed).unwrap().lines().enumerate() {
        assert_eq!(
            line,
            format!("line {}", number + 1),
            "followed lines should not be lost or duplicated"
        );
    }
    assert_eq!(agent.must(&["ps", "-aq"]), "");
}

#[test]
fn task_container_can_be_inspected_but_not_removed() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.import_hello();
    let file = agent.file(
        "app.yml",
        "services:\n  web:\n    image: busybox\n    command: sh -c 'echo up; exec sleep 1000'\n    \
         stop_grace_period: 0s\n",
    );
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
    assert!(agent.must(&["ps"]).contains("app_web.1."));
    assert_eq!(agent.must(&["logs", "app_web.1"]), "up\n");
    assert_eq!(agent.must(&["exec", "app_web.1", "echo", "inside"]), "inside\n");
    assert!(agent.must(&["top", "app_web.1"]).contains("sleep 1000"));
    let refused = agent.ctl(&["rm", "-f", "app_web.1"]);
    assert!(refused.code == 1 && refused.stderr.contains("ctl service"), "{refused:#?}");
    agent.must(&["stack", "rm", "app"]);
    assert_eq!(agent.must(&["ps", "-aq"]), "", "no containers should remain");
}

#[test]
fn task_command_includes_image_defaults() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let tar = agent.dir().join("busybox.tar");
    let (entrypoint, cmd) = (r#"["sleep"]"#, r#"["1000"]"#);
    let image = ["image", "import", tar.to_str().unwrap(), "sleeper"];
    agent.must(&[&image[..], &["--entrypoint", entrypoint, "--cmd", cmd]].concat());
    let file = agent.file(
        "app.yml",
        "services:\n  plain:\n    image: sleeper\n  other:\n    image: sleeper\n    command: \"999\"\n",
    );
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
    for (service, expected) in [("plain", "1000"), ("other", "999")] {
        let name = format!("app_{service}.1");
        let filter = format!("name={name}");
        let listed = agent.must(&["ps", "--filter", &filter, "--format", "api"]);
        let listed: Value = serde_json::from_str(&listed).unwrap();
        assert_eq!(listed[0]["command"], serde_json::json!(["sleep", expected]), "{listed:#}");
        assert_eq!(inspect(&agent, &name)["args"], listed[0]["command"]);
    }
}

#[test]
fn paused_container_in_shared_pid_namespace_does_not_block_kill() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["run", "-d", "--name", "apart", "busybox", "sleep", "1000"]);
    agent.must(&["pause", "apart"]);
    for (name, end) in [("a", &["kill"][..]), ("b", &["rm", "-f"])] {
        let (guest, mode) = (format!("{name}-guest"), format!("container:{name}"));
        agent.must(&["run", "-d", "--name", name, "busybox", "sleep", "1000"]);
        agent.must(&["run", "-d", "--name", &guest, "--pid", &mode, "busybox", "sleep", "1000"]);
        agent.must(&["pause", &guest]);
        agent.must(&[end, &[name]].concat());
        assert_eq!(agent.must(&["wait", &guest]), "137\n");
    }
    assert_eq!(agent.must(&["inspect", "-f", "{{.State.Status}}", "apart"]), "paused\n");
    agent.must(&["rm", "-f", "apart"]);
}

#[test]
fn copy_fails_if_container_is_removed() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let fill = "mkdir /out; for n in $(seq 100); do head -c 300000 /dev/urandom >/out/$n; done";
    for args in [&["export", "job"][..], &["cp", "job:/out", "-"]] {
        agent.must(&["run", "--name", "job", "busybox", "sh", "-c", fill]);
        let mut ctl = Command::new(binary("ctl"));
        ctl.args(["--host", &format!("unix://{}", agent.socket().display())]).args(args);
        let mut copy = ctl.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        copy.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        agent.must(&["rm", "job"]);
        assert!(!copy.wait_with_output().unwrap().status.success(), "{args:?}");
    }
}
