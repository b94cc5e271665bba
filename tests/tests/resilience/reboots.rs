//! A reboot, a soft reboot and a power-off are planned stops.

use std::thread;
use std::time::Duration;

use shoal_tests::{System, SystemLab, until};

use super::host_shutdown::STACK;

/// Servers that close their listener on SIGTERM, and a client of their virtual IPs.
const SITES: &str = r#"
x-server: &server
  image: busybox
  command: [sh, -c, 'echo ok >/index.html; httpd -fh / & trap "kill $$!; sleep 2; exit 0" TERM; wait']
  healthcheck: {test: [CMD, wget, -qO-, 127.0.0.1], interval: 2s}
services:
  global:
    <<: *server
    deploy: {mode: global}
  web:
    <<: *server
    ports: [{target: 80, published: 8080, mode: ingress}]
    x-shoal-ingress: {host: web.test, port: 80, tls: none}
    deploy: {replicas: 2}
networks:
  default: {attachable: true}
"#;
const CLIENT: &str = "while sleep 0.2; do for name in web global; do \
                      timeout 5 wget -qO- $name || echo failed $name $(date); done; done 2>&1";

fn deploy(host: &System, file: &str) {
    host.write("/srv/app.yaml", file);
    host.sh("ctl stack deploy -c /srv/app.yaml app");
}

/// Waits until all nodes are ready and `running` tasks run. Asserts that no task has ever failed and
/// that no alert was raised.
fn assert_recovered(manager: &System, nodes: usize, running: usize) {
    let status = || manager.ctl(&["status"]).stdout;
    until("all nodes are ready", status, |text| text.contains(&format!("{nodes}/{nodes} ready")));
    let tasks = || manager.ctl(&["stack", "ps", "app", "--format", "{{.CurrentState}}"]).stdout;
    let tasks = until("all tasks run", tasks, |tasks| tasks.matches("Running").count() == running);
    let is_clean =
        tasks.lines().all(|task| task.starts_with("Running") || task.starts_with("Shutdown"));
    assert!(is_clean, "{}", manager.sh("ctl stack ps --no-trunc app"));
    let events = manager.sh("ctl events --since 1h --until 0s --filter type=alert");
    // The guests may lack cgroup controllers.
    assert!(events.lines().all(|event| event.contains("host_warning")), "{events}");
}

/// Asserts that all requests through `entry`, about five per second and path, succeed during `action`.
fn assert_no_request_fails(lab: &SystemLab, entry: &System, action: impl FnOnce() + Send) {
    entry.must(&[
        "run",
        "-d",
        "--name=client",
        "--network=app_default",
        "busybox",
        "sh",
        "-c",
        CLIENT,
    ]);
    let get = |port: u16| {
        let mut curl = lab.outside("curl");
        curl.args(["-fsS", "--noproxy", "*", "-m5", "-H", "Host: web.test"]);
        shoal_tests::Output::of(curl.arg(format!("http://{}:{port}/", entry.address())))
    };
    until("the route works", || get(80), |output| output.code == 0);
    let mut failed = Vec::new();
    thread::scope(|scope| {
        let action = scope.spawn(action);
        while !action.is_finished() {
            failed.extend([80, 8080].map(get).into_iter().filter(|output| output.code != 0));
            thread::sleep(Duration::from_millis(180));
        }
    });
    let log = entry.sh("ctl logs client | uniq; ctl rm -f client >/dev/null");
    assert!(failed.is_empty() && log == "ok", "{failed:#?}\n{log}");
}

#[test]
#[ignore = "make acceptance"]
fn single_node_stops_in_order_and_everything_returns() {
    let Some(lab) = SystemLab::new() else { return };
    let host = &lab.cluster(1, 0)[0];
    deploy(host, STACK);
    host.sh(r#"for policy in no always unless-stopped on-failure; do
            ctl run -d --name "$policy" --restart "$policy" busybox sh -c 'trap "exit 0" TERM; sleep 999 & wait'
        done
        ctl service create -q --name idle --init busybox sleep 999
        ctl service stop idle"#);
    let reboots = [System::reboot, System::soft_reboot, System::reboot];
    for (count, reboot) in (1_usize..).zip(reboots) {
        reboot(host);
        assert_recovered(host, 1, 2);
        assert_eq!(host.sh("ctl service logs app_web").matches("saved").count(), count);
        let others = || host.sh("ctl ps --format '{{.Names}}' | grep -v app | sort | xargs");
        until("the restart policies apply", others, |names| names == "always unless-stopped");
        let codes = host.sh("ctl ps -a | grep -v idle | grep -o 'Exited ([0-9]*)' | sort -u");
        assert_eq!(codes, "Exited (0)");
    }
    // systemd itself stops the containers of a stopped agent.
    for reboot in [System::soft_reboot, System::reboot] {
        let old = host.sh("ctl stack ps -q app; systemctl stop shoal").lines().count();
        reboot(host);
        let count = || host.ctl(&["stack", "ps", "-q", "app"]).stdout.lines().count();
        until("the tasks are replaced", count, |count| *count == old + 2);
        assert_recovered(host, 1, 2);
    }
}

#[test]
#[ignore = "make acceptance"]
fn manually_stopped_container_stays_stopped_after_a_clean_reboot() {
    let Some(lab) = SystemLab::new() else { return };
    let host = &lab.cluster(1, 0)[0];
    deploy(host, crate::docker_api::stack_containers::SHOP);
    let id = host.sh("ctl ps -q");
    host.sh("ctl stop mydb");
    host.reboot();
    let status = || host.ctl(&["status"]).stdout;
    until("the node is ready", status, |text| text.contains("1/1 ready"));
    assert_eq!(host.sh("ctl ps -q"), "");
    host.sh("ctl start mydb");
    assert_eq!(host.sh("ctl ps -q"), id);
    assert_recovered(host, 1, 1);
}

#[test]
#[ignore = "make acceptance"]
fn no_request_fails_while_a_worker_reboots() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(1, 1);
    let (manager, worker) = (&hosts[0], &hosts[1]);
    // At first, the worker has both replicas.
    manager.sh("ctl node update --availability pause host1");
    deploy(manager, SITES);
    manager.sh("ctl node update --availability active host1");
    assert_recovered(manager, 2, 4);
    assert_no_request_fails(&lab, manager, || {
        for reboot in [System::reboot, System::soft_reboot] {
            reboot(worker);
            assert_recovered(manager, 2, 4);
            manager.sh("ctl service restart app_web");
        }
        worker.power_off();
        let nodes = || manager.sh("ctl node ls");
        until("the worker is down", nodes, |nodes| nodes.contains("Down (host shutdown)"));
        let services = || manager.sh("ctl service ls");
        until("the replica has moved", services, |services| services.contains("2/2"));
        worker.power_on();
        assert_recovered(manager, 2, 4);
    });
}

#[test]
#[ignore = "make acceptance"]
fn leader_and_then_all_managers_reboot() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(3, 0);
    deploy(&hosts[0], SITES);
    assert_no_request_fails(&lab, &hosts[1], || {
        hosts[0].reboot();
        assert_recovered(&hosts[1], 3, 5);
    });
    thread::scope(|scope| {
        for host in &hosts {
            scope.spawn(move || host.reboot());
        }
    });
    assert_recovered(&hosts[0], 3, 5);
}

#[test]
#[ignore = "make acceptance"]
fn worker_stops_in_order_after_its_only_manager() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(1, 1);
    let (manager, worker) = (&hosts[0], &hosts[1]);
    manager.sh("ctl node drain host1");
    deploy(manager, STACK);
    manager.power_off();
    worker.power_off();
    manager.power_on();
    let nodes = || manager.ctl(&["node", "ls"]).stdout;
    until("the worker is awaited", nodes, |nodes| nodes.contains("Down (host shutdown)"));
    worker.power_on();
    let stopped = || manager.sh("ctl stack ps app");
    until("the stops are reported", stopped, |tasks| tasks.matches("host shutdown").count() == 2);
    assert!(manager.sh("ctl service logs app_web").contains("saved"));
    let services = || manager.sh("ctl service ls");
    until("the tasks return", services, |services| services.matches("1/1").count() == 2);
    assert!(!manager.sh("ctl events --since 1h --until 0s").contains("node_down"));
}
