//! OOM kills of workers, which their containers survive.

use serde_json::Value;
use shoal_tests::{Agent, skip, until};

/// Starts a worker that exceeds the limit at each SIGUSR1, and exits like a killed one at SIGUSR2.
const SERVER: &str = "trap 'tail /dev/zero; echo ended' USR1; trap 'exit 137' USR2; echo ready; \
                      while :; do sleep 0.1; done";

fn state(agent: &Agent, container: &str) -> Value {
    let text = agent.must(&["container", "inspect", "--format", "{{json .State}}", container]);
    serde_json::from_str(&text).unwrap()
}

fn send(signal: &str, state: &Value) {
    let pid = state["Pid"].as_u64().filter(|pid| *pid > 0).unwrap().to_string();
    assert!(std::process::Command::new("kill").args([signal, &pid]).status().unwrap().success());
}

fn await_text(agent: &Agent, args: &[&str], expected: &str) -> String {
    until(expected, || agent.ctl(args).stdout, |text| text.contains(expected))
}

#[test]
fn kills_are_reported_once_and_explain_only_their_own_exits() {
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let stack = format!(
        "services:\n  web: {{image: busybox, command: [sh, -c, {SERVER:?}], restart: 'no', \
         mem_limit: 32m, memswap_limit: 32m}}\n"
    );
    agent.must(&["stack", "deploy", "-f", &agent.file("shop.yml", &stack), "shop"]);
    let run = ["run", "-d", "--name", "alone", "-m", "32m", "--memory-swap", "32m", "busybox"];
    agent.must(&[&run[..], &["sh", "-c", SERVER]].concat());
    let task = agent.must(&["service", "ps", "-q", "--no-trunc", "shop_web"]).trim().to_owned();
    let tasks = ["service", "ps", "--no-trunc", "shop_web"];

    for container in [task.as_str(), "alone"] {
        await_text(&agent, &["logs", container], "ready");
        send("-USR1", &state(&agent, container));
        let is_reported = |state: &Value| state["OOMKilled"] == true && state["Running"] == true;
        until("inspect shows the kill", || state(&agent, container), is_reported);
        let filter = format!("container={container}");
        let events = ["events", "--since", "1h", "--until", "0s", "-f", "event=oom", "-f", &filter];
        await_text(&agent, &events, "memoryLimit=32MiB");
    }
    await_text(&agent, &tasks, "1 OOM kill (memory limit 32MiB)");
    await_text(&agent, &["status"], "a process of task shop_web.1 (memory limit 32MiB)");
    let status = await_text(&agent, &["status"], "container alone (memory limit 32MiB)");
    assert!(status.contains("0/1 healthy"), "{status}");

    // The next agent finds a kill that it has missed, and does not repeat the first.
    let running = state(&agent, &task);
    agent.kill("-KILL");
    send("-USR1", &running);
    agent.restart();
    await_text(&agent, &tasks, "2 OOM kills");
    let events = ["events", "--since", "1h", "--until", "0s", "-f", "event=oom", "-f", "type=task"];
    let events = agent.must(&events);
    assert_eq!((events.lines().count(), events.matches("kills=1").count()), (2, 2), "{events}");

    send("-USR2", &running);
    let listed = await_text(&agent, &tasks, "exit code 137; 2 OOM kills");
    assert!(!listed.contains("out of memory"), "{listed}");
    agent.must(&["stop", "-t", "0", "alone"]);
    let stopped = state(&agent, "alone");
    assert!(stopped["OOMKilled"] == true && stopped["Error"] == "", "{stopped}");

    let eater = ["--name", "eater", "--limit-memory", "32m", "--restart-condition", "none"];
    let command = ["busybox", "tail", "/dev/zero"];
    agent.must(&[&["service", "create", "-d"][..], &eater, &command].concat());
    let expected = "the kernel killed it (exit code 137); 1 OOM kill (memory limit 32MiB)";
    await_text(&agent, &["service", "ps", "--no-trunc", "eater"], expected);
}

#[test]
fn kills_are_reported_during_hooks_and_the_grace_period() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let common = "image: busybox, restart: 'no', mem_limit: 32m, memswap_limit: 32m, init: true";
    let stack = format!(
        "services:
  failed: {{{common}, command: sleep 600, post_start: [{{command: [tail, /dev/zero]}}]}}
  starting: {{{common}, command: sleep 600,
    post_start: [{{command: [sh, -c, 'tail /dev/zero; sleep 600']}}]}}
  stopping: {{{common}, stop_grace_period: 10m,
    command: [sh, -c, \"trap 'tail /dev/zero' TERM; echo ready; while :; do sleep 0.1; done\"]}}
"
    );
    agent.must(&["stack", "deploy", "-d", "-f", &agent.file("shop.yml", &stack), "shop"]);
    await_text(&agent, &["service", "logs", "shop_stopping"], "ready");
    let task = agent.must(&["service", "ps", "-q", "--no-trunc", "shop_stopping"]);
    let stopping = state(&agent, task.trim());
    agent.must(&["service", "update", "-d", "--force", "shop_stopping"]);

    for service in ["shop_failed", "shop_starting", "shop_stopping"] {
        let tasks = ["service", "ps", "--no-trunc", service];
        await_text(&agent, &tasks, "1 OOM kill (memory limit 32MiB)");
    }
    send("-KILL", &stopping);
}
