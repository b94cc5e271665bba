//! The builds of a Git source cannot exhaust the leader.

use std::fs;

use shoal_tests::{Agent, GitFixture, serial_guard, skip, until};

/// Returns a compose file with four services that build the same Dockerfile separately.
fn four_builds() -> String {
    let service = |number| format!("s{number}: {{build: {{context: ., args: {{N: '{number}'}}}}}}");
    format!("services: {{{}}}", [1, 2, 3, 4].map(service).join(", "))
}

/// Returns a Dockerfile of 434 bytes whose `EXPOSE` expands to 30 million words.
fn expanding_dockerfile() -> String {
    let multiply = format!("ARG A={}\n", "$A".repeat(16)).repeat(4);
    format!("FROM scratch\nARG A=\"1 1 1 1 \"\n{multiply}EXPOSE {}\n", "$A".repeat(120))
}

/// Returns the number of KiB in the line `field` of a file in /proc.
fn kibibytes(path: &str, field: &str) -> u64 {
    let text = fs::read_to_string(path).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    value.trim_end_matches("kB").trim().parse().unwrap()
}

/// Reads a limit of the cgroup that all Git sources share, from the first of `files` that exists.
fn shared_limit(agent: &Agent, files: &[&str]) -> u64 {
    let groups = agent.cgroups().into_iter().map(|parent| parent.join("git-builds.shared"));
    let paths = groups.flat_map(|group| files.iter().map(move |file| group.join(file)));
    paths.flat_map(fs::read_to_string).next().unwrap().trim().parse().unwrap()
}

#[test]
fn hostile_builds_fail_while_another_stack_deploys() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &mut GitFixture::start();
    // Filling the default limit would starve the other tests.
    agent.kill("-TERM");
    agent.write_config("build-memory = \"64m\"\n");
    agent.restart();
    let (agent, pid) = (&*agent, agent.pid());
    let repository = server.repository("bad");
    let assert_fails = |args: &[&str], expected: &str| {
        let output = agent.expect_exit(1, args);
        assert!(output.stderr.contains(expected), "{output:?}");
    };

    let (compose, dockerfile) = (four_builds(), expanding_dockerfile());
    repository.commit("Expand", &[("compose.yml", &compose), ("Dockerfile", &dockerfile)]);
    assert_fails(&["stack", "deploy", "bad", "--git", &repository.url], "more than 65536 words");
    assert!(kibibytes(&format!("/proc/{pid}/status"), "VmHWM:") < 400 << 10);

    let hungry = "FROM busybox\nARG N\nRUN dd if=/dev/zero of=/dev/null bs=512M count=1\n";
    repository.commit("Allocate", &[("Dockerfile", hungry)]);
    let good = "services: {web: {image: busybox, command: sleep 1000, stop_grace_period: 0s, \
                deploy: {update_config: {monitor: 1ms}}}}";
    let good = agent.file("good.yml", good);
    agent.must(&["stack", "deploy", "--detach", "-f", &good, "good"]);
    let expected = "may use 64MiB of memory; to double the limit, set build-memory = \"128m\"";
    assert_fails(&["stack", "sync", "bad"], expected);
    until("good is running", || agent.running("good"), |tasks| tasks.len() == 1);

    let half_mib = kibibytes("/proc/meminfo", "MemTotal:") / 2 / 1024;
    assert_eq!(shared_limit(agent, &["memory.max", "memory.limit_in_bytes"]), half_mib << 20);
    assert_eq!(shared_limit(agent, &["pids.max"]), 16_384);
}
