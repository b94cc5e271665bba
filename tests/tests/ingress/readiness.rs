//! A routed task is not ready until its routed ports are open.

use shoal_tests::{Agent, GitFixture, Output, serial_guard, skip, until};

const SERVE: &str = "exec httpd -f -p 80 -h /tmp";
const WAITING: &str = "waiting for port 80 to open; the task listens on no port";

/// Returns a site that writes `page` and then runs `script`. `ports` are the ports of its routes.
fn site(page: &str, script: &str, ports: &[u16], deadline: &str) -> String {
    let routes =
        ports.iter().map(|port| format!("{{host: p{port}.test, port: {port}, tls: none}}"));
    let routes = Vec::from_iter(routes).join(", ");
    format!(
        "services:
  web:
    image: busybox
    init: true
    command: sh -c 'echo {page} >/tmp/index.html; {script}'
    x-shoal-ingress: [{routes}]
    deploy:
      replicas: 2
      update_config:
        order: start-first
        failure_action: rollback
        parallelism: 0
        monitor: 1ms
        x-shoal-progress-deadline: {deadline}
"
    )
}

fn request(agent: &Agent) -> String {
    let args = ["-fsS", "-m", "20", "--noproxy", "*", "-H", "Host: p80.test", "http://127.0.0.1/"];
    let output = Output::of(agent.host.command("curl").args(args));
    (output.stdout + &output.stderr).trim().to_owned()
}

fn until_served(agent: &Agent, page: &str) {
    until(page, || request(agent), |served| served == page);
}

/// Waits until both new tasks say that they wait for port 80.
fn until_waiting(agent: &Agent) {
    let tasks = || agent.must(&["service", "ps", "--no-trunc", "rb_web"]);
    until("the tasks wait", tasks, |tasks| tasks.matches(WAITING).count() == 2);
}

#[test]
fn update_waits_for_ports_that_were_open_and_rolls_back_without_them() {
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let deploy = |agent: &Agent, code: i32, text: &str, flag: &str| {
        let file = agent.file("rb.yml", text);
        agent.expect_exit(code, &["stack", "deploy", "-f", &file, flag, "rb"]).stderr
    };
    deploy(&agent, 0, &site("first", SERVE, &[80], "1m"), "--timeout=2m");
    until_served(&agent, "first");
    let working = agent.running("rb");

    // The application moves to another port, and its health check passes.
    let check = "    healthcheck: {test: 'true', interval: 200ms}\n";
    let broken = site("broken", "exec httpd -f -p 81 -h /tmp", &[80], "3s") + check;
    let error = deploy(&agent, 1, &broken, "--rollback-on-failure");
    assert!(error.contains("waiting for port 80 to open"), "{error}");
    assert_eq!(request(&agent), "first");
    assert_eq!(agent.running("rb"), working);

    // A route is added to the running tasks. Its port never opens, which must not block an update.
    deploy(&agent, 0, &site("first", SERVE, &[80, 81], "1m"), "--timeout=2m");
    assert_eq!(request(&agent), "first");
    let slow = format!("until test -e /dev/shm/go; do sleep 0.1; done; {SERVE}");
    deploy(&agent, 0, &site("slow", &slow, &[80, 81], "5m"), "--detach");
    until_waiting(&agent);

    agent.restart();
    until_waiting(&agent);
    until_served(&agent, "first");
    for container in agent.must(&["ps", "-q"]).lines() {
        // The old tasks stop as soon as the new tasks are ready.
        let _ = agent.ctl(&["exec", container, "touch", "/dev/shm/go"]);
    }
    until_served(&agent, "slow");
}

#[test]
fn tasks_get_requests_on_the_port_of_their_own_version() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let deploy = |text: &str, flag: &str| {
        agent.must(&["stack", "deploy", "-f", &agent.file("rb.yml", text), flag, "rb"]);
    };
    deploy(&site("first", SERVE, &[80], "1m"), "--timeout=2m");
    until_served(&agent, "first");

    let slow = "until test -e /dev/shm/go; do sleep 0.1; done; exec httpd -f -p 81 -h /tmp";
    deploy(&site("moved", slow, &[80], "5m").replace("port: 80", "port: 81"), "--detach");
    let tasks = || agent.must(&["service", "ps", "--no-trunc", "rb_web"]);
    until("the tasks wait", tasks, |tasks| tasks.matches("waiting for port 81").count() == 2);
    assert_eq!(request(&agent), "first");

    for container in agent.must(&["ps", "-q"]).lines() {
        // The old tasks stop as soon as the new tasks are ready.
        let _ = agent.ctl(&["exec", container, "touch", "/dev/shm/go"]);
    }
    let page = || {
        let page = request(&agent);
        assert!(page == "first" || page == "moved", "{page}");
        page
    };
    until("the new version serves", page, |page| page == "moved");
}

#[test]
#[ignore = "make acceptance"]
fn closed_ports_do_not_keep_a_working_route_down() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let deploy = |code: i32, text: &str| {
        let file = agent.file("rb.yml", text);
        agent.expect_exit(code, &["stack", "deploy", "-f", &file, "--rollback-on-failure", "rb"])
    };

    // Like a setup wizard, port 81 opens only until the volume is configured.
    let script = format!("test -e /data/done || httpd -p 81 -h /tmp; {SERVE}");
    let volume = "    volumes: [data:/data]\nvolumes: {data: {x-shoal-replicas: shared}}\n";
    let wizard = site("first", &script, &[80, 81], "1m") + volume;
    deploy(0, &wizard);
    for container in agent.must(&["ps", "-q"]).lines() {
        agent.must(&["exec", container, "touch", "/data/done"]);
    }
    agent.must(&["service", "restart", "rb_web"]);
    until_served(&agent, "first");

    let error = deploy(1, &wizard.replace("port: 80", "port: 82")).stderr;
    assert!(error.contains("route p80.test: port 82 refuses connections"), "{error}");
    until_served(&agent, "first");
}

#[test]
#[ignore = "make acceptance"]
fn pushed_commit_that_exits_without_listening_is_rolled_back() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("rb");
    let push = |page: &str, script: &str| {
        repository.commit(page, &[("compose.yml", &site(page, script, &[80], "1m"))]);
    };
    push("first", SERVE);
    let source = format!("{}#main", repository.url);
    let options = ["--poll-interval", "0", "--monitor", "1s", "--grant", "domain=p80.test"];
    agent.must(&[&["stack", "deploy", "rb", "--git", &source][..], &options[..]].concat());
    until_served(agent, "first");

    push("broken", "sleep 8; exit 1");
    agent.must(&["stack", "sync", "--detach", "rb"]);
    let log = || agent.ctl(&["stack", "source", "logs", "rb"]).stdout;
    until("the log names the port", log, |log| log.contains("rb_web needs port 80"));

    let stacks = || {
        assert_eq!(request(agent), "first");
        agent.must(&["stack", "ls"])
    };
    until("the sync fails", stacks, |stacks| stacks.contains("failed"));
    assert_eq!(request(agent), "first");

    // The wait for a port is not reported once it is over.
    push("slow", &format!("sleep 2; {SERVE}"));
    let progress = agent.expect_exit(0, &["stack", "sync", "rb"]).stderr;
    let (_, rest) = progress.rsplit_once(" running").expect("the progress is printed");
    assert!(!rest.contains("needs port"), "{progress}");
}
