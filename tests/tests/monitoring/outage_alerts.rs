//! Real outages raise their alerts within two minutes, and a backup that stops a service raises none.

use std::time::{Duration, Instant};

use shoal_tests::{Agent, Output, images_missing, serial_guard, skip, until, until_within};

use crate::backup::volume_backups;
use crate::ingress::self_signed;

const MODES: [&str; 5] = ["working", "writes", "tls", "hung", "local"];
const ALERTS: [&str; 7] = [
    "writes.test: many write requests",
    "tls.test: port 8000 expects TLS",
    "hung.test: port 8000 does not respond",
    "local.test: port 8000 refuses connections; the task listens only on localhost",
    "app_db has a stopped task that is not restarted: its command exited with code 0",
    "app_loop keeps restarting",
    "Services:  2/8 healthy",
];

#[test]
#[ignore = "make acceptance"]
fn outages_raise_alerts_within_two_minutes() {
    let _turn = serial_guard();
    if skip() || images_missing(["python"]) {
        return;
    }
    let agent = Agent::start();
    agent.import_packed("python");
    agent.import_busybox();
    self_signed(&agent, "tls", "DNS:tls.test");
    let _ = agent.file("app.py", include_str!("outage_alerts.py"));
    let servers = MODES.map(|mode| {
        // A deploy would wait for the server that listens only on localhost.
        let check = if mode == "local" { "healthcheck: {disable: true}, " } else { "" };
        format!(
            "  {mode}: {{{check}image: python, command: python3 /app {mode}, configs: [app, cert, key], \
             init: true, x-shoal-ingress: {{host: {mode}.test, port: 8000, tls: none}}}}\n"
        )
    });
    let file = "configs: {app: {file: app.py}, cert: {file: tls.crt}, key: {file: tls.key}}
services:
  db: {image: busybox, command: sleep 20, healthcheck: {test: 'true'}}
  loop: {image: busybox, command: sleep 15, restart: always}
  once: {image: busybox, command: sleep 15}
";
    let file = agent.file("app.yml", &(file.to_owned() + &servers.concat()));
    agent.must(&["stack", "deploy", "-f", &file, "app"]);

    let started = Instant::now();
    loop {
        for method in ["GET", "POST"] {
            let mut curl = agent.host.command("curl");
            curl.args(["-sZ", "-m", "1", "--noproxy", "*", "--connect-to", "::127.0.0.1:"]);
            let _ = Output::of(curl.args([
                "-X",
                method,
                &format!("http://{{{}}}.test", MODES.join(",")),
            ]));
        }
        let status = agent.ctl(&["status"]).stdout;
        if ALERTS.iter().all(|alert| status.contains(alert)) {
            break;
        }
        assert!(started.elapsed() < Duration::from_secs(120), "{status}");
    }
    for command in [&["service", "restart", "app_db"][..], &["stack", "deploy", "-f", &file, "app"]]
    {
        let containers = || agent.must(&["ps"]);
        until("the database has exited", containers, |all| !all.contains("app_db"));
        agent.must(command);
        assert!(containers().contains("app_db"));
        // It exits again before it has been healthy for a minute.
        assert!(agent.ctl(&["status"]).stdout.contains("app_db has a stopped"));
    }
    agent.must(&["service", "update", "--args", "python3 /app working", "app_writes"]);
    let status = || agent.ctl(&["status"]).stdout;
    // The alerts of a service last for a healthy minute.
    let timeout = Duration::from_secs(120);
    until_within(timeout, "the fix resolves the alert", status, |status| {
        !status.contains("app_writes")
    });
}

#[test]
#[ignore = "make acceptance"]
fn backup_that_stops_a_service_raises_no_alert() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = agent.dir().join("backups");
    std::fs::create_dir(&repository).unwrap();
    volume_backups::deploy(&agent, repository.to_str().unwrap(), "stop: true");
    // The service ignores SIGTERM, so the backup interrupts it for the whole grace period.
    volume_backups::ctl(&agent, 0, "service update --stop-grace-period 45s app_db");
    let status = || agent.ctl(&["status"]).stdout;
    until("the service is healthy", status, |status| status.contains("1/1 healthy"));
    std::thread::scope(|scope| {
        scope.spawn(|| volume_backups::ctl(&agent, 0, "volume backup app_data"));
        until("the service is stopping", status, |status| status.contains("0/1 healthy"));
        // Exceed the grace period of a task that has no node.
        std::thread::sleep(Duration::from_secs(25));
        let status = status();
        assert!(status.contains("0/1 healthy") && status.contains("Alerts:    none"), "{status}");
    });
}
