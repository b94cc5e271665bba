//! A change that cannot start leaves the old task running.

use shoal_tests::{Agent, serial_guard, skip};

/// Ends within the service's list of volumes, so that a case can add a volume, a key or a section.
const STACK: &str = "
volumes: {data: {}}
services:
  web:
    image: busybox
    command: sleep 1000
    restart: unless-stopped
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 100ms}}
    volumes:
      - data:/data
";

const MISSING_INTERPRETER: &str = "    entrypoint: /start
    configs: [{source: start, target: /start, mode: 0755}]
configs: {start: {content: '#!/bin/nothing'}}";

#[test]
fn unstartable_change_keeps_the_old_task() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let file = |addition: &str| agent.file("app.yml", &format!("{STACK}{addition}\n"));
    agent.must(&["stack", "deploy", "-f", &file(""), "app"]);
    let before = agent.running("app");

    for (command, addition, expected) in [
        ("plan", "    environment: {A: '{{ .Task.Title }}'}", "{{.Task.Title}} is unknown"),
        ("deploy", "    hostname: '{{.Node.Name}}'", "{{.Node.Name}} is unknown"),
        ("plan", "    mem_limit: 512", "at least 6m"),
        ("deploy", "      - /no-such-dir/passwd:/etc/passwd:ro", "is a file in the image"),
        ("deploy", "    user: stranger", "unable to find user \"stranger\""),
        ("deploy", "    sysctls: {net.ipv4.nothing: 1}", "sysctl net.ipv4.nothing=1"),
        ("deploy", "    entrypoint: nothing", "\"nothing\": executable file not found"),
        ("deploy", MISSING_INTERPRETER, "\"/start\": no such file"),
    ] {
        let refused = agent.expect_exit(1, &["stack", command, "-f", &file(addition), "app"]);
        assert!(refused.stderr.contains(expected), "{addition}: {refused:#?}");
        assert_eq!(agent.running("app"), before, "{addition}");
    }
    let refused = agent.expect_exit(1, &["service", "update", "--limit-memory", "512", "app_web"]);
    assert!(refused.stderr.contains("at least 6m"), "{refused:#?}");

    // A program that only the volume has is no reason to refuse.
    let script = r#"printf '#!/bin/sh\nexec "$@"\n' >/data/start && chmod +x /data/start"#;
    agent.must(&["exec", &before[0].0, "sh", "-c", script]);
    agent.must(&["stack", "deploy", "-f", &file("    entrypoint: /data/start"), "app"]);
    assert_ne!(agent.running("app"), before);
}
