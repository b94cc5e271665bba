//! `ctl` asks every question before the first effect, and "no" changes nothing.

use std::fs;
use std::process::Command;

use shoal_tests::{Agent, Output, binary, serial_guard, skip, until};

const SSO: &str = "services:
  auth: {image: busybox, command: sleep 600, init: true}
";
const WIKI: &str = "services:
  web:
    image: busybox
    command: httpd -f
    init: true
    x-shoal-ingress: [{host: wiki.lan, port: 80, forward_auth: {url: 'http://auth.sso:4180'}}]
";

/// Runs `ctl` on a terminal on which the user types `answer`. All of its output is in `stdout`.
fn answering(agent: &Agent, arguments: &str, answer: &str) -> Output {
    let program = binary("ctl");
    let socket = agent.socket();
    let ctl = format!("{} --host unix://{} {arguments}", program.display(), socket.display());

    let mut shell = Command::new("sh");
    shell.args(["-c", r#"echo "$1" | script -qec "$2" /dev/null"#, "sh", answer, &ctl]);
    Output::of(shell.env("DOCKER_CONFIG", agent.docker_config()))
}

/// Writes a project with a built service `web` and a service `name`, and returns its compose file.
fn project(agent: &Agent, name: &str) -> String {
    fs::create_dir(agent.dir().join(name)).unwrap();
    let _ = agent.file(&format!("{name}/Dockerfile"), &format!("FROM busybox\nENV OF={name}\n"));
    let text = format!(
        "services:
  web: {{build: ., image: site, command: sleep 600, init: true, ports: ['80']}}
  {name}: {{image: busybox, command: sleep 600, init: true}}
"
    );
    agent.file(&format!("{name}/compose.yml"), &text)
}

#[test]
fn declined_deploy_of_another_project_changes_nothing() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let deployed = agent.must(&["stack", "deploy", "-f", &project(&agent, "first"), "pa"]);
    assert!(deployed.contains("Service pa_web is published on *:3"), "{deployed}");

    let state = || {
        let tagged = agent.must(&["image", "inspect", "-f", "{{.Id}}", "site"]);
        (agent.running("pa"), tagged)
    };
    let before = state();
    let second = project(&agent, "second");

    let refused = agent.expect_exit(1, &["stack", "deploy", "-f", &second, "pa"]);
    assert!(refused.stderr.contains("--accept other-project"), "{refused:#?}");
    assert_eq!(state(), before);

    let deploy = format!("stack deploy -q -f {second} pa");
    let declined = answering(&agent, &deploy, "n");
    assert!(declined.code != 0 && declined.stdout.contains("pa_first"), "{declined:#?}");
    assert_eq!(state(), before);

    let agreed = answering(&agent, &deploy, "y");
    assert_eq!((agreed.code, agreed.stdout.matches("Continue?").count()), (0, 1), "{agreed:#?}");
    assert_ne!(state().1, before.1);
    let services = || agent.must(&["stack", "services", "pa"]);
    until("the orphan is removed", services, |listed| !listed.contains("pa_first"));

    let planned = agent.must(&["stack", "plan", "-f", &project(&agent, "third"), "pa"]);
    assert!(planned.contains("--accept other-project"), "{planned}");
}

#[test]
fn several_targets_are_judged_together_before_the_first_is_removed() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    for (stack, text) in [("other", SSO), ("sso", SSO), ("wiki", WIKI)] {
        agent.must(&["stack", "deploy", "-f", &agent.file(&format!("{stack}.yml"), text), stack]);
    }

    for line in [
        "stack rm other sso",
        "stack stop other sso",
        "service rm other_auth sso_auth",
        "service scale other_auth=0 sso_auth=0",
    ] {
        let refused = agent.expect_exit(1, &line.split(' ').collect::<Vec<_>>());
        assert!(refused.stderr.contains("--accept auth-outage"), "{refused:#?}");
        assert_ne!(answering(&agent, line, "n").code, 0, "{line}");
        assert_eq!(agent.running("other").len(), 1, "{line}");
    }

    assert_eq!(answering(&agent, "service stop -q sso_auth", "y").code, 0);
    agent.must(&["service", "start", "sso_auth"]);

    // Together they leave no route without its auth service.
    agent.must(&["stack", "rm", "sso", "wiki"]);
}
