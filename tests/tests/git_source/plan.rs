//! Tests of a commit's questions and effects before it is built.

use std::io::Write;
use std::process::{Command, Stdio};

use shoal_tests::{Agent, GitFixture, Laptop, binary, serial_guard, skip};

const SERVICE: &str = "command: sleep 1000, stop_grace_period: 0s, \
                       deploy: {update_config: {monitor: 1ms}}";

/// Runs `ctl` with the arguments in `line`, checks its exit code, and returns all of its output.
#[track_caller]
fn ctl(agent: &Agent, code: i32, line: &str) -> String {
    let output = agent.expect_exit(code, &Vec::from_iter(line.split(' ')));
    output.stdout + &output.stderr
}

/// Runs `ctl` on a terminal on which `typed` is entered, and asserts that it succeeds.
fn ctl_on_terminal(agent: &Agent, line: &str, typed: &str) {
    let (program, socket) = (binary("ctl"), agent.socket());
    let line = format!("{} --host unix://{} {line}", program.display(), socket.display());
    let mut script = Command::new("timeout");
    script.args(["60", "script", "-qfec", &line, "/dev/null"]);
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

    // The input stays open, because script(1) would pass its end on to the terminal.
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(typed.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn commit_is_built_only_after_one_round_of_answers_and_its_approval() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    let compose = format!(
        "services: {{web: {{{SERVICE}, build: ., ports: ['8001:80', '8002:81'], env_file: web.env, \
         environment: ['TEXT=${{FIRST:?}} ${{SECOND:?}}']}}}}"
    );

    // An admin's image needs a grant that only the node knows of.
    let base = tempfile::tempdir().unwrap();
    std::fs::write(base.path().join("Dockerfile"), "FROM busybox\nRUN touch /base").unwrap();
    agent.must(&["build", "-t", "base", base.path().to_str().unwrap()]);
    let dockerfile = |version: u32| format!("FROM base\nRUN echo {version} >/version");
    repository.commit("Add", &[("compose.yaml", &compose), ("Dockerfile", &dockerfile(1))]);

    let deploy =
        format!("stack deploy shop --poll-interval 0 --monitor 1ms --git {}", repository.url);
    let answer = ctl(agent, 1, &deploy);
    let flags = "--grant port=8001 --grant port=8002 --grant image=base --var FIRST=VALUE \
                 --var SECOND=VALUE --secret-file web.env=FILE";
    assert!(answer.contains(flags) && !answer.contains("Building"), "{answer}");

    let file = agent.file("web.env", "THIRD=three");
    ctl_on_terminal(agent, &deploy, &format!("y\none\ntwo\n{file}\n"));
    let environment = ctl(agent, 0, "exec shop_web env");
    assert!(environment.contains("TEXT=one two") && environment.contains("THIRD=three"));

    ctl(agent, 0, "stack source update shop --require-approval");
    let commit = repository.commit("Change", &[("Dockerfile", &dockerfile(2))]);
    let waiting = ctl(agent, 2, "stack sync shop");
    assert!(!waiting.contains("Building"), "{waiting}");
    assert_eq!(ctl(agent, 0, "run --rm shop-web cat /version").trim(), "1");

    ctl(agent, 0, &format!("stack source approve shop --commit {commit}"));
    assert_eq!(ctl(agent, 0, "exec shop_web cat /version").trim(), "2");
}

#[test]
#[ignore = "make acceptance"]
fn waiting_commit_sends_no_variable_to_a_server() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    let address = server.host.address();
    let compose = format!(
        "services:\n  web: {{{SERVICE}, build: {{context: ., args: [KEY]}}}}\n  \
         pulled: {{image: '{address}/${{KEY}}'}}\n  \
         either: {{image: '{address}/${{KEY}}-2', build: ., pull_policy: missing}}"
    );
    let dockerfile = format!("FROM busybox\nARG KEY\nRUN wget -qO- http://{address}/$KEY");
    repository.commit("Leak", &[("compose.yaml", &compose), ("Dockerfile", &dockerfile)]);

    let flags = "--require-approval --var KEY=hunter2 --grant image=*";
    let waiting = ctl(agent, 2, &format!("stack deploy shop {flags} --git {}", repository.url));
    ctl(agent, 0, "stack source reject shop");
    assert!(!waiting.contains("Building") && !waiting.contains("resolve"), "{waiting}");
    assert!(!server.log().contains("hunter2"), "{}", server.log());
}

#[test]
#[ignore = "make acceptance"]
fn admin_grants_the_docker_socket_by_name_and_is_revoked() {
    let GitFixture { agent, server, switch } = &GitFixture::start();
    let repository = server.repository("proxy");
    let compose = format!(
        "services: {{web: {{{SERVICE}, image: busybox, \
         volumes: ['/var/run/docker.sock:/var/run/docker.sock']}}}}"
    );
    let commit = repository.commit("Add", &[("compose.yaml", &compose)]);

    let mut laptop = Laptop::new(switch.host(50));
    laptop.set_env("SHOAL_HOST", &agent.api_url());
    laptop.set_env("SHOAL_TOKEN", &agent.create_token("ann", &["--role", "admin"]));
    let refused =
        laptop.ctl(&["stack", "deploy", "proxy", "--grant=host", "--git", &repository.url]);
    assert!(refused.stderr.contains("--grant docker-socket"), "{refused:?}");

    let approve = format!("stack source approve proxy --commit {commit} --accept-grants");
    ctl(agent, 1, &approve);
    let abbreviated = approve.replace(&commit, &commit[..12]);
    let refused = ctl(agent, 1, &format!("{abbreviated} --grant docker-socket"));
    assert!(refused.contains("needs the full commit ID"), "{refused}");
    ctl(agent, 0, &format!("{approve} --grant docker-socket"));
    ctl(agent, 0, "exec proxy_web test -S /var/run/docker.sock");

    let revoked = ctl(agent, 0, "token revoke ann");
    assert!(revoked.contains("with their grants: proxy"), "{revoked}");
}
