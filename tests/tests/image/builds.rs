//! End-to-end build tests with a real agent that runs `RUN` steps in containers.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{BuildSecret, BuildSpec, ContainerLimits};
use shoal_tests::builder::{BuildReport, build};
use shoal_tests::{Agent, Registry, serial_guard, skip, until};

struct BuildFixture {
    agent: Agent,
}

impl BuildFixture {
    fn new() -> Self {
        let agent = Agent::start();
        agent.import_busybox();
        fs::create_dir(agent.dir().join("context")).unwrap();
        Self { agent }
    }

    fn context(&self) -> PathBuf {
        self.agent.dir().join("context")
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.context().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn build_spec(&self, spec: BuildSpec) -> BuildReport {
        build(&self.agent.socket(), &self.context(), spec, |_| false)
    }

    fn build(&self, dockerfile: &str) -> BuildReport {
        self.build_spec(spec(dockerfile))
    }

    /// Runs the built image and returns its stdout.
    fn run(&self, args: &[&str]) -> String {
        self.agent.must(&[&["run", "--rm", "app"], args].concat())
    }

    /// Lists the containers, snapshots, logs and temporary files left by builds.
    fn leftovers(&self) -> Vec<PathBuf> {
        let dirs = [
            "run/containers",
            "data/images/tmp",
            "data/images/snapshots",
            "data/files",
            "data/logs",
        ];
        let entries = dirs.iter().flat_map(|dir| {
            fs::read_dir(self.agent.dir().join(dir)).into_iter().flatten().flatten()
        });
        entries.map(|entry| entry.path()).collect()
    }

    /// Waits until build leftovers are removed. Cleanup is asynchronous and may outlast the client.
    fn wait_for_cleanup(&self) {
        until("build leftovers are removed", || self.leftovers(), Vec::is_empty);
    }
}

fn spec(dockerfile: &str) -> BuildSpec {
    BuildSpec {
        dockerfile: Some(dockerfile.to_owned()),
        tags: vec!["app".to_owned()],
        ..BuildSpec::default()
    }
}

const STAGES: &str = r#"# syntax=docker/dockerfile:1
ARG BASE=busybox
FROM $BASE AS base
ENV GREETING=hello
RUN echo 'ann:x:1234:1234::/home/ann:/bin/sh' >>/etc/passwd
ONBUILD RUN echo "$GREETING" >/greeting

FROM base AS build
WORKDIR /src
COPY src ./
RUN cat a b >all && rm a && ln -s all link
RUN <<EOF
set -e
echo more >>all
touch /etc/made
EOF

FROM busybox AS other
RUN ["/bin/sh", "-c", "echo other >/other"]

FROM base
COPY --from=build --chown=ann:web --chmod=u=rwX,go=rX /src /app/
COPY --from=other /other /etc/made*  /app/
HEALTHCHECK --interval=5s CMD test -e /app/all
USER ann
WORKDIR /home/ann/work
RUN id -u >who
CMD ["cat", "who", "/app/all", "/greeting"]
"#;

#[test]
fn multi_stage_build_produces_runnable_image() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    fixture.write("src/a", "a\n");
    fixture.write("src/b", "b\n");
    let built = fixture.build(STAGES);
    let first = built.done().clone();
    assert_eq!(fixture.run(&[]), "1234\na\nb\nmore\nhello\n");
    let listed =
        fixture.run(&["stat", "-c", "%n %U %G %a", "/app/all", "/app/link", "/home/ann/work"]);
    assert_eq!(
        listed,
        "/app/all ann web 644\n/app/link ann web 777\n/home/ann/work ann UNKNOWN 755\n"
    );
    assert_eq!(fixture.run(&["ls", "/app"]), "all\nb\nlink\nother\n");
    // Mount points created for build containers must not end up in the image.
    let files = fixture.run(&["sh", "-c", "ls /etc; ls -d /src /proc/x 2>&1 | grep -c No"]);
    assert!(files.ends_with("2\n"), "{files}");
    fixture.wait_for_cleanup();

    let again = fixture.build(STAGES);
    assert_eq!(again.done(), &first, "{again:#?}");
    assert_eq!(again.count(State::Running), 0);
    assert!(again.count(State::Cached) >= 10, "{again:#?}");
    fixture.write("src/b", "c\n");
    fixture.build(STAGES).assert_success();
    assert_eq!(fixture.run(&["cat", "/app/all"]), "a\nc\nmore\n");
}

#[test]
fn remote_build_sends_only_changed_files() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    fixture.write("Dockerfile", "FROM busybox\nCOPY . /app/\n");
    fixture.write("deep/large", &"x".repeat(1 << 20));
    // "BZh" is the bzip2 magic number.
    for name in ["BZh", "deep/changed", "gone/file"] {
        fixture.write(name, "old\n");
    }
    let age =
        || fixture.context().join("gone/file").metadata().unwrap().modified().unwrap().elapsed();
    until(
        "the files are old enough for change detection",
        || age().unwrap().as_secs(),
        |seconds| *seconds > 3,
    );
    let (remote, context) = (fixture.agent.remote_relay(), fixture.context().display().to_string());
    let build = || {
        let mut ctl = Command::new(shoal_tests::binary("ctl"));
        let built = ctl.args(["--host", &remote.address, "build", "-t", "app", &context]).output();
        assert!(built.as_ref().unwrap().status.success(), "{built:?}");
        remote.take_sent()
    };
    assert!(build() > 1 << 20);
    fixture.write("deep/changed", "new\n");
    fs::remove_dir_all(fixture.context().join("gone")).unwrap();
    let sent = build();
    let kind = fixture.agent.host.run("stat", &["-fc", "%T", &context]);
    let tracks_changes = ["ext2/ext3", "xfs", "btrfs"].contains(&kind.trim());
    assert_eq!(sent < 32 << 10, tracks_changes, "{sent} bytes from {kind}");
    let seen = fixture.run(&["sh", "-c", "cd /app; ls; cat deep/changed; wc -c <deep/large"]);
    assert_eq!(seen, "BZh\nDockerfile\ndeep\nnew\n1048576\n");
    fixture.agent.must(&["build", "prune", "-af"]);
    assert!(build() > 1 << 20);

    fixture.write("Dockerfile", "FROM busybox\nCOPY deep /app/\n");
    fixture.write("token", "for this build alone");
    let secret = format!("id=token,src={context}/token");
    let mut ctl = Command::new(shoal_tests::binary("ctl"));
    let built =
        ctl.args(["--host", &remote.address, "build", "--secret", &secret, &context]).output();
    assert!(built.as_ref().unwrap().status.success(), "{built:?}");
    let cache = fixture.agent.dir().join("data/images/build").display().to_string();
    let copies = || fixture.agent.host.run("find", &[&cache, "-name", "token"]);
    until("the secret is removed from the context cache", copies, String::is_empty);
}

#[test]
fn copy_link_steps_use_bounded_memory() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    fixture.write("file", "");
    let large = "ARG A=$A$A\n".repeat(15) + "ENV B=$A C=$A D=$A E=$A F=$A G=$A H=$A I=$A\n";
    let copies = "COPY --link file /\n".repeat(100);
    fixture.build_spec(spec(&format!("FROM busybox\nARG A=0123456789abcdef\n{large}{copies}")));
    let status = fs::read_to_string(format!("/proc/{}/status", fixture.agent.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let kilobytes: u64 = peak.trim_end_matches("kB").trim().parse().unwrap();
    assert!(kilobytes < 400 << 10, "{peak}");
}

#[test]
fn build_limits_concurrency_and_file_descriptors() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let slow = "#!/bin/sh\ntouch ../open/$$; ls ../open | wc -l >>../counts; sleep 0.3; rm ../open/$$; echo; echo x";
    fixture.write("site/cgi-bin/slow", slow);
    let site = fixture.context().join("site").display().to_string();
    let prepare = format!("cd {site}; mkdir open; chmod +x cgi-bin/slow");
    let _ = fixture.agent.host.run("sh", &["-ec", &prepare]);
    let serve = ["httpd", "-f", "-p", "203.0.113.9:80", "-h", &site];
    let _server = fixture.agent.host.start_off_subnet("203.0.113.9", "busybox", &serve);
    let add = |number| format!("ADD --link http://203.0.113.9/cgi-bin/slow?{number} /{number}\n");
    let adds = format!("FROM busybox\n{}", (0..24).map(add).collect::<String>());
    until("all URLs are fetched", || fixture.build(&adds).error, String::is_empty);
    let counts = fs::read_to_string(format!("{site}/counts")).unwrap();
    let peak = counts.lines().map(|count| count.parse::<u32>().unwrap()).max();
    assert!(matches!(peak, Some(1..=8)), "{peak:?} concurrent requests");

    (0..600).for_each(|number| fixture.write(&format!("many/{number}/{number}"), ""));
    let pid = fixture.agent.pid().to_string();
    let _ = fixture.agent.host.run("prlimit", &["--nofile=400:", "--pid", &pid]);
    fixture.build("FROM busybox\nCOPY many/* /all/\n").assert_success();
    assert_eq!(fixture.run(&["sh", "-c", "ls /all | wc -l"]), "600\n");
}

#[test]
fn run_mounts_are_visible_and_not_committed() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    fixture.write("data/file", "from the context");
    fixture.write(".dockerignore", "hidden\n");
    fixture.write("hidden", "x");
    let dockerfile =
        |run: &str| format!("FROM busybox AS tools\nRUN echo T >/tool\nFROM busybox\nRUN {run}\n");
    let cache = "--mount=type=cache,target=/cache echo x >>/cache/log; wc -l </cache/log >/lines";
    for (build, no_cache, lines) in [(1, false, "1\n"), (2, false, "2\n"), (2, true, "1\n")] {
        let dockerfile = dockerfile(&format!("{cache} # {build}"));
        let built = fixture.build_spec(BuildSpec { no_cache, ..spec(&dockerfile) });
        built.assert_success();
        assert_eq!(fixture.run(&["cat", "/lines"]), lines);
    }
    assert_eq!(fixture.run(&["sh", "-c", "ls -d /cache /lines 2>/dev/null || true"]), "/lines\n");
    for (run, want) in [
        ("--mount=target=/c cat /c/data/file; ls -A /c", "from the context.dockerignore\ndata\n"),
        ("--mount=target=/c,source=data/file cat /c", "from the context"),
        ("--mount=target=/c,rw echo new >/c/data/file; cat /c/data/file", "new\n"),
        ("--mount=from=tools,source=/tool,target=/t cat /t", "T\n"),
        (
            "--mount=type=cache,id=new,from=tools,mode=0700,target=/c cat /c/tool; stat -c %a /c",
            "T\n700\n",
        ),
        ("--mount=type=tmpfs,target=/m,size=1m df -m /m | tail -1 | awk '{print $2}'", "1\n"),
        ("--network=none ls /sys/class/net", "lo\n"),
        ("grep -c eth0 /proc/net/dev; cat /etc/hosts | grep -c 10.1.2.3", "1\n1\n"),
        ("grep CapEff /proc/self/status", "CapEff:\t00000000a80425fb\n"),
    ] {
        let hosts = vec!["far:10.1.2.3".to_owned()];
        let built = fixture.build_spec(BuildSpec { extra_hosts: hosts, ..spec(&dockerfile(run)) });
        assert_eq!((built.error.as_str(), built.output.as_str()), ("", want), "{run}");
    }
    assert_eq!(
        fs::read_to_string(fixture.context().join("data/file")).unwrap(),
        "from the context"
    );
    // Mount point cleanup must not follow a symlink that the command put in its path.
    let host = fixture.agent.dir().join("host");
    fs::create_dir_all(host.join("m")).unwrap();
    let link = format!("--mount=type=tmpfs,target=/a/m mv /a /b && ln -s {} /a", host.display());
    fixture.build(&dockerfile(&link)).assert_success();
    assert!(host.join("m").exists());
    let refused = fixture.build(&dockerfile("--security=insecure true"));
    assert!(refused.error.contains("--allow security.insecure"), "{refused:#?}");
    fixture.wait_for_cleanup();
}

#[test]
fn run_can_use_client_ssh_agent() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    fixture.agent.import_packed("python");
    let socket = fixture.agent.dir().join("ssh-agent");
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        let mut words = [0; 8];
        client.read_exact(&mut words).unwrap();
        client.write_all(&words).unwrap();
    });
    let talk = "import os, socket; agent = socket.socket(socket.AF_UNIX); \
                agent.connect(os.environ['SSH_AUTH_SOCK']); \
                message = bytes([0, 0, 0, 4]) + b'keys'; agent.sendall(message); \
                assert agent.recv(8, socket.MSG_WAITALL) == message";
    let run = format!("RUN --mount=type=ssh,required python3 -c \"{talk}\"");
    let context = tempfile::tempdir().unwrap();
    std::fs::write(context.path().join("Dockerfile"), format!("FROM python\n{run}\n")).unwrap();
    let ssh = format!("default={}", socket.display());
    fixture.agent.must(&["build", "--ssh", &ssh, context.path().to_str().unwrap()]);
    fixture.wait_for_cleanup();
}

#[test]
fn git_repository_works_as_context_and_add_source() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let script = "
        git init -q -b main app && cd app && mkdir sub && echo one >sub/file
        printf 'FROM busybox\\nCOPY . /app/\\n' >Dockerfile && cp Dockerfile sub && git add .
        git='git -c user.name=a -c user.email=a@b.c commit -q'
        $git -m 1 && git tag v1 && echo two >sub/file && $git -am 2";
    let create = Command::new("sh").args(["-ec", script]).current_dir(fixture.agent.dir()).status();
    assert!(create.unwrap().success());
    // Run git-daemon directly, because killing `git daemon` would orphan its child.
    let serve = format!(
        "exec \"$(git --exec-path)\"/git-daemon --listen=203.0.113.9 --export-all --base-path={}",
        fixture.agent.dir().display()
    );
    let _server = fixture.agent.host.start_off_subnet("203.0.113.9", "sh", &["-c", &serve]);
    let app = "git://203.0.113.9/app";
    until(
        "the build from the Git context succeeds",
        || fixture.agent.ctl(&["build", "-t", "app", app]),
        |built| built.code == 0,
    );
    assert_eq!(
        fixture.run(&["sh", "-c", "ls -A /app; cat /app/sub/file"]),
        "Dockerfile\nsub\ntwo\n"
    );
    fixture.agent.must(&["build", "-t", "app", &format!("{app}#v1:sub")]);
    assert_eq!(fixture.run(&["cat", "/app/file"]), "one\n");
    let kept = "BUILDKIT_CONTEXT_KEEP_GIT_DIR=1";
    fixture.agent.must(&["build", "-t", "app", "--build-arg", kept, app]);
    assert_eq!(fixture.run(&["ls", "-A", "/app"]), ".git\nDockerfile\nsub\n");
    fixture.build(&format!("FROM busybox\nADD {app}#v1 /src\n")).assert_success();
    assert_eq!(fixture.run(&["cat", "/src/sub/file"]), "one\n");
}

#[test]
fn dockerfile_and_archive_urls_work_as_context() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let script = "
        mkdir site && cd site && printf 'FROM busybox\\nRUN hostname >/who\\n' >plain
        printf 'FROM busybox\\nCOPY file /\\n' >Dockerfile && echo text >file
        tar -czf packed Dockerfile file
        git init -q -b main made && cp Dockerfile made && cd made && echo cloned >file && git add .
        git -c user.name=a -c user.email=a@b.c commit -qm 1 && cd ..
        git clone -q --bare made app.git && git -C app.git update-server-info";
    let create = Command::new("sh").args(["-ec", script]).current_dir(fixture.agent.dir()).status();
    assert!(create.unwrap().success());
    let site = fixture.agent.dir().join("site").display().to_string();
    let serve = ["httpd", "-f", "-p", "203.0.113.9:8000", "-h", &site];
    let _server = fixture.agent.host.start_off_subnet("203.0.113.9", "/bin/busybox", &serve);
    until(
        "the build from the Dockerfile URL succeeds",
        || fixture.agent.ctl(&["build", "-t", "app", "http://203.0.113.9:8000/plain"]),
        |built| built.code == 0,
    );
    assert_eq!(fixture.run(&["cat", "/who"]), "build\n");
    let name = "BUILDKIT_SANDBOX_HOSTNAME=maker";
    let plain = "http://203.0.113.9:8000/plain";
    fixture.agent.must(&["build", "-t", "app", "-f", "other", "--build-arg", name, plain]);
    assert_eq!(fixture.run(&["cat", "/who"]), "maker\n");
    fixture.agent.must(&["build", "-t", "app", "http://203.0.113.9:8000/packed"]);
    assert_eq!(fixture.run(&["cat", "/file"]), "text\n");
    // Git connects through the agent's proxy.
    fixture.agent.must(&["build", "-t", "app", "http://203.0.113.9:8000/app.git"]);
    assert_eq!(fixture.run(&["cat", "/file"]), "cloned\n");
    let none = fixture.agent.ctl(&["build", "http://203.0.113.9:8000/none"]);
    assert!(none.code == 1 && none.stderr.contains("404"), "{none:?}");
}

#[test]
fn secrets_do_not_leak_into_image_cache_or_logs() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let run = "--mount=type=secret,id=key --mount=type=secret,id=key,env=KEY";
    let show =
        "test \"$KEY\" = \"$(cat /run/secrets/key)\" && cat /run/secrets/key && ls -l /run/secrets";
    let mut spec = spec(&format!("FROM busybox\nRUN {run} {show}; false\n"));
    spec.secrets = vec![BuildSecret { id: "key".into(), data: b"h0rse-battery".to_vec() }];
    let failed = fixture.build_spec(spec.clone());
    assert!(
        failed.error.contains("exit code 1") && failed.output.starts_with("***"),
        "{failed:#?}"
    );
    spec.dockerfile = Some(format!("FROM busybox\nRUN {run} {show}\n"));
    let built = fixture.build_spec(spec.clone());
    built.assert_success();
    assert!(!format!("{built:?} {failed:?}").contains("h0rse"));
    spec.secrets.clear();
    assert!(
        fixture.build_spec(spec).error.contains("exit code"),
        "a build without the secret should miss the cache"
    );
    let left = fixture.run(&["sh", "-c", "ls -d /run 2>/dev/null || true"]);
    assert_eq!(left, "", "the secret's mount directory should be removed");
    let found =
        Command::new("grep").args(["-rl", "h0rse-battery"]).arg(fixture.agent.dir()).output();
    assert_eq!(String::from_utf8_lossy(&found.unwrap().stdout), "");
}

fn has_containers(fixture: &BuildFixture) -> bool {
    let run = fixture.agent.dir().join("run/containers");
    fs::read_dir(run).map_or(0, Iterator::count) > 0
}

const SLEEPER: &str = "FROM busybox\nRUN echo done >/first\nRUN echo begun; sleep 1000\n";

#[test]
fn client_disconnect_cancels_build_and_cleans_up() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let socket = fixture.agent.socket();
    let begun = |built: &BuildReport| built.output.contains("begun");
    let _ = build(&socket, &fixture.context(), spec(SLEEPER), begun);
    fixture.wait_for_cleanup();
    // Steps completed before the cancellation are cached.
    let built = fixture.build("FROM busybox\nRUN echo done >/first\n");
    assert_eq!(built.count(State::Cached), 1, "{built:#?}");
}

#[test]
fn agent_killed_mid_build_cleans_up_and_keeps_cache() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut fixture = BuildFixture::new();
    let (socket, context) = (fixture.agent.socket(), fixture.context());
    let build = std::thread::spawn(move || build(&socket, &context, spec(SLEEPER), |_| false));
    until("the command runs", || has_containers(&fixture), |sleeps| *sleeps);
    until(
        "the first step is cached",
        || cached_step_count(fixture.agent.dir()),
        |steps| *steps > 0,
    );
    fixture.agent.kill("-9");
    assert_ne!(build.join().unwrap().error, "");
    fixture.agent.restart();
    fixture.wait_for_cleanup();
    let built = fixture.build("FROM busybox\nRUN echo done >/first\nRUN echo more >>/first\n");
    built.assert_success();
    assert_eq!(built.count(State::Cached), 1, "{built:#?}");
    assert_eq!(fixture.run(&["cat", "/first"]), "done\nmore\n");
}

/// Runs a fifth of the `SHOAL_KILLS` rounds, because each is slower than in the image store's crash
/// test.
#[test]
fn build_cache_is_consistent_after_kill_at_any_point() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let kills = std::env::var("SHOAL_KILLS").ok().and_then(|text| text.parse::<u64>().ok());
    let mut fixture = BuildFixture::new();
    for round in 0..kills.map_or(3, |kills| kills / 5) {
        fixture.write("file", &format!("{round}\n"));
        let steps =
            "COPY file /\nRUN seq 20000 >/many\nRUN cat /file >>/all\nRUN wc -l </many >>/all\n";
        let dockerfile = format!("FROM busybox\n{steps}");
        let (socket, context, wanted) =
            (fixture.agent.socket(), fixture.context(), spec(&dockerfile));
        let killed = std::thread::spawn(move || build(&socket, &context, wanted, |_| false));
        std::thread::sleep(std::time::Duration::from_millis(60 + round * 137 % 500));
        fixture.agent.kill("-9");
        // On a busy host, the client may not have connected before the kill.
        drop(killed.join());
        fixture.agent.restart();
        fixture.wait_for_cleanup();
        fixture.build(&dockerfile).assert_success();
        assert_eq!(fixture.run(&["cat", "/all"]), format!("{round}\n20000\n"));
        fixture.agent.must(&["image", "verify"]);
    }
}

fn cached_step_count(dir: &Path) -> usize {
    fs::read_dir(dir.join("data/images/build/steps")).map_or(0, Iterator::count)
}

#[test]
fn add_url_cannot_reach_cluster_networks() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let agent = &fixture.agent;
    agent.must(&["network", "create", "apart"]);
    let serve = "echo secret >/dump; exec httpd -f -p 8000 -h /";
    agent.must(&["run", "-d", "--name", "db", "--network", "apart", "busybox", "sh", "-c", serve]);
    let fetch = ["exec", "db", "wget", "-qO-", "http://127.0.0.1:8000/dump"];
    until("the server responds", || agent.ctl(&fetch).code, |code| *code == 0);
    let format = "{{.NetworkSettings.Networks.apart.IPAddress}}";
    let address = agent.must(&["inspect", "-f", format, "db"]);
    let address = address.trim();
    let built = fixture.build(&format!("FROM busybox\nADD http://{address}:8000/dump /\n"));
    let expected =
        format!("{address}, which is this machine, a link-local address or an isolated container");
    assert!(built.error.contains(&expected), "{built:#?}");
}

/// A process that receives a file descriptor can pin a page, close the file, and write to it after
/// the layer has been hashed.
#[test]
fn layer_is_copied_if_command_could_pass_descriptors() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    for (option, is_copied) in [
        ("", false),
        ("--mount=type=tmpfs,target=/m", false),
        ("--mount=type=cache,target=/c", true),
        ("--mount=type=cache,target=/c,ro", true),
        ("--network=host", true),
    ] {
        let copies = || fixture.agent.log().matches("could reach an external socket").count();
        let before = copies();
        let dockerfile = format!("FROM busybox\nRUN {option} echo '{option}' >/file\n");
        let entitlements = vec!["network.host".to_owned()];
        fixture.build_spec(BuildSpec { entitlements, ..spec(&dockerfile) }).assert_success();
        assert_eq!(copies() > before, is_copied, "{option}");
        assert_eq!(fixture.run(&["cat", "/file"]).trim(), option);
    }
}

#[test]
fn cache_image_excludes_mounted_context() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let mut registry = Registry::new();
    registry.serve(&fixture.agent.host);
    fixture.write("token", "secret");
    let cache = format!("{}/cache", registry.address());
    // The second build hits the local cache.
    for _ in 0..2 {
        let dockerfile = "FROM busybox\nRUN --mount=target=/src touch /made\n";
        fixture
            .build_spec(BuildSpec { cache_to: vec![cache.clone()], ..spec(dockerfile) })
            .assert_success();
        let layers =
            fixture.agent.must(&["image", "inspect", "-f", "{{len .RootFS.Layers}}", &cache]);
        assert_eq!(layers, "1\n");
    }
}

#[test]
fn remote_cache_ignores_mtimes_of_mounted_context() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let mut registry = Registry::new();
    registry.serve(&fixture.agent.host);
    let cache = vec![format!("{}/cache", registry.address())];
    let dockerfile =
        "FROM busybox\nRUN --mount=target=/src cat /proc/sys/kernel/random/uuid >/made\n";
    let create = |text: &str, days: u64, spec: BuildSpec| {
        fixture.write("source", text);
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(days * 86_400);
        fs::File::open(fixture.context().join("source")).unwrap().set_modified(time).unwrap();
        fixture.agent.must(&["build", "prune", "-af"]);
        fixture.build_spec(spec).assert_success();
        fixture.run(&["cat", "/made"])
    };
    let first = create("one", 1, BuildSpec { cache_to: cache.clone(), ..spec(dockerfile) });
    let from = || BuildSpec { cache_from: cache.clone(), ..spec(dockerfile) };
    assert_eq!(create("one", 2, from()), first);
    assert_ne!(create("two", 1, from()), first);
}

#[test]
fn steps_are_limited_and_have_buildkits_environment() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.write_config("build-memory = \"256m\"\n");
    agent.restart();
    agent.import_busybox();
    fs::create_dir(agent.dir().join("context")).unwrap();
    let fixture = BuildFixture { agent };
    let limits = fixture.build(
        "FROM busybox\nRUN\nWORKDIR /sys/fs/cgroup\n\
         RUN cat cpu.weight memory.max cpu/cpu.shares memory/memory.limit_in_bytes \
         /proc/self/oom_score_adj 2>/dev/null | xargs\n",
    );
    let expected = ["21 268435456 1000\n", "128 268435456 1000\n"];
    assert!(expected.contains(&limits.output.as_str()), "{limits:#?}");
    // A build can lower the node's limit, but not raise it.
    for (memory_bytes, expected) in [(64 << 20, "67108864\n"), (1 << 30, "268435456\n")] {
        let limits = Some(ContainerLimits { memory_bytes, ..ContainerLimits::default() });
        let dockerfile = "FROM busybox\nWORKDIR /sys/fs/cgroup\n\
            RUN cat memory.max memory/memory.limit_in_bytes 2>/dev/null | xargs\n";
        let built = fixture.build_spec(BuildSpec { limits, no_cache: true, ..spec(dockerfile) });
        assert_eq!(built.output, expected, "{built:#?}");
    }
    for network in ["host", "none"] {
        let dockerfile = "FROM busybox\nRUN grep -w build /etc/hosts\nRUN [\"env\"]\n";
        let built =
            fixture.build_spec(BuildSpec { network: network.to_owned(), ..spec(dockerfile) });
        built.assert_success();
        assert!(
            built.output.contains("127.0.0.1\tbuild") && !built.output.contains("HOSTNAME"),
            "{built:#?}"
        );
    }
    let device = fixture.build("FROM busybox\nRUN mknod /c c 5 1\n");
    assert!(device.error.contains("only basic device nodes"), "{device:#?}");
}

#[test]
fn separately_built_platforms_are_joined_and_run() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    // The images contain the host's binaries, whichever platform they claim.
    fixture.write(
        "Dockerfile",
        "FROM --platform=$BUILDPLATFORM busybox AS base\nFROM scratch\nARG TARGETARCH\n\
         ENV ARCH=$TARGETARCH\nCOPY --from=base / /\n",
    );
    let (agent, context) = (&fixture.agent, fixture.context().display().to_string());
    let [first, second] = ["linux/s390x", "linux/ppc64le"].map(|platform| {
        let output = "type=registry,name=cluster/app,push-by-digest=true";
        let built =
            agent.expect_exit(0, &["build", "--platform", platform, "-o", output, &context]);
        format!("cluster/app@{}", built.stderr.split_whitespace().last().unwrap())
    });
    assert_eq!(agent.must(&["registry", "ls", "-q"]), "");
    agent.must(&["manifest", "create", "cluster/app:1", &first, &second]);
    let run = |flags: &[&str]| {
        agent.expect_exit(
            0,
            &[&["run", "--rm"], flags, &["cluster/app:1", "sh", "-c", "echo $ARCH"]].concat(),
        )
    };
    assert!(run(&[]).stderr.contains("platform (linux/s390x) does not match"));
    let chosen = run(&["--platform", "linux/ppc64le", "--pull", "never"]);
    assert_eq!((&*chosen.stdout, &*chosen.stderr), ("ppc64le\n", ""));
    agent.must(&["manifest", "push", "cluster/app:1"]);
    assert_eq!(run(&["--platform", "linux/ppc64le", "--pull", "always"]).stdout, "ppc64le\n");
}

#[test]
fn seeded_caches_and_setgid_directories_match_buildkit() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let fixture = BuildFixture::new();
    let dockerfile = "FROM scratch AS seed\nCOPY src /\nFROM busybox\n\
        RUN mkdir -m 2775 /g && chgrp 2 /g\nWORKDIR /g/w\n\
        COPY src /g/a/b/\nCOPY --chown=1:1 src /g/own/\n\
        RUN --mount=type=cache,from=seed,target=/seeded cp /seeded/src /app\n";
    for text in ["one", "two"] {
        fixture.write("src", text);
        fixture.build(dockerfile).assert_success();
        assert_eq!(fixture.run(&["cat", "/app"]), text);
    }
    let dirs = fixture.run(&["stat", "-c", "%u:%g %a", "/g/w", "/g/a/b", "/g/own"]);
    assert_eq!(dirs, "0:2 2755\n0:2 2755\n1:1 2755\n");
}
