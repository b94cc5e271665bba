//! `ctl cluster upgrade` on booted hosts that have the packages in `SHOAL_UPGRADE_PACKAGES`.

#![allow(clippy::print_stdout)] // A failure shows the steps so far.

mod deployment;

use std::path::PathBuf;

use shoal_proto::PROTOCOL_VERSION;
use shoal_tests::{Output, System, SystemLab, until};

use self::deployment::Deployment;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const UPGRADE: &str = "/srv/new/usr/bin/ctl cluster upgrade --package /srv/release";

/// Delays the agent's start while `/hold` exists, and fails it while `/broken` exists.
const START_HOOK: &str = "[Service]
ExecStartPre=sh -c 'while [ -e /hold ]; do touch /held; sleep 0.2; done; [ ! -e /broken ]'
";

/// Requests the published port and the Git stack's route from every host, and logs the status codes.
const CLIENT: &str = r#"request() { curl -sk -m 20 -o /dev/null -w '%{http_code}\n' "$@" >>/requests; }
while sleep 0.3; do
    for host in 192.0.2.1 192.0.2.2 192.0.2.3 192.0.2.4; do
        request "http://$host:8080/"
        request --resolve "p8081.lan:443:$host" https://p8081.lan/Dockerfile
    done
done"#;

/// The rules that the manual of 0.3 asks for. None covers a published port.
const ENABLE_UFW: &str =
    "ufw allow 22,80,443,2377/tcp; ufw allow 2377:2378/udp; ufw --force enable";

/// Boots a host with the previous release, sshd and the user `admin`. The agent is not started.
fn old_host(lab: &SystemLab, number: u8, package: &str) -> System {
    let packages = std::env::var_os("SHOAL_UPGRADE_PACKAGES").expect("run make test-upgrade");
    let host = lab.boot(number);
    host.copy_in(&PathBuf::from(packages).join(package), "/srv/old");
    host.write("/etc/systemd/system/shoal.service.d/hook.conf", START_HOOK);
    host.sh(match package {
        "shoal.deb" => "dpkg -i /srv/old",
        _ => "cd /srv; tar -xf old; shoal-*/install.sh",
    });
    host.sh("useradd -m -p '*' admin; cp -r /root/.ssh ~admin; chown -R admin ~admin
        echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin; systemctl start ssh");
    host
}

/// Provides the new `ctl` and a release directory with the .deb, and installs neither.
fn add_release(host: &System) {
    let (deb, name) =
        (System::PACKAGE, format!("shoal_{VERSION}_$(dpkg --print-architecture).deb"));
    host.sh(&format!("dpkg-deb -x {deb} /srv/new; install -D {deb} /srv/release/{name}"));
}

fn upgrade(from: &System, options: &str) -> Output {
    let output = from.try_sh(&format!("{UPGRADE} {options} </dev/null"));
    println!("$ upgrade {options}\n{}{}", output.stdout, output.stderr);
    output
}

#[track_caller]
fn assert_stops(output: &Output, reason: &str) {
    assert!(output.code == 1 && output.stderr.contains(reason), "{output:#?}");
}

fn is_upgraded(host: &System) -> bool {
    host.sh("agent --version") == format!("agent {VERSION}")
}

fn wait_for_nodes(manager: &System, text: &str, count: usize) {
    let nodes = || manager.ctl(&["node", "ls"]).stdout;
    until(&format!("{count} nodes show {text}"), nodes, |nodes| {
        nodes.matches(text).count() == count
    });
}

/// Starts a web server on every node.
fn start_service(manager: &System) {
    manager.sh("ctl service create --name web --mode global -p 8080:80 busybox \
                sh -c 'mkdir /www; echo ok >/www/index.html; exec busybox httpd -f -h /www'");
}

/// Returns the names and PIDs of the host's running containers.
fn containers(host: &System) -> String {
    host.sh("set -o pipefail; ctl inspect -f '{{.Name}} {{.State.Pid}}' $(ctl ps -q) | sort")
}

#[test]
#[ignore = "make test-upgrade"]
fn interrupted_upgrade_of_a_locked_cluster_resumes_without_a_failed_request() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = [(1, "shoal.deb"), (2, "shoal.deb"), (3, "shoal.deb"), (4, "shoal.tar.gz")]
        .map(|(number, package)| old_host(&lab, number, package));
    let [first, second, third, worker] = &hosts;
    first.sh(r#"sed -i '1i api-listen = "0.0.0.0:2378"' /etc/shoal/agent.toml"#);
    first.start_agent();
    first.sh("ctl cluster update --node-down-after 20s");
    worker.sh(ENABLE_UFW);
    for (host, role) in [(second, "manager"), (third, "manager"), (worker, "worker")] {
        host.join(first, role);
    }
    wait_for_nodes(first, "Ready", 4);
    hosts.iter().for_each(System::import_images);
    first.sh("ctl cluster update --autolock");
    start_service(first);
    let deployment = Deployment::create(&lab, &hosts);
    for host in &hosts {
        until("the port", || lab.get(&format!("http://{}:8080/", host.address())), Option::is_some);
    }
    let before = hosts.each_ref().map(containers);

    add_release(first);
    assert_stops(&upgrade(first, "--force"), ".tar.gz, which is not in /srv/release");
    first.publish("/srv/release", VERSION, "archive");
    assert_stops(&upgrade(first, "--force --ssh host4=ssh://192.0.2.2"), "is another node");
    assert_stops(&upgrade(first, ""), "without confirmation");
    assert!(!hosts.iter().any(is_upgraded));

    first.write("/client", CLIENT);
    first.sh("systemd-run -u client sh /client");
    // Kill ctl and its ssh while the first manager restarts. The leader comes last.
    let managers = &hosts[..3];
    managers.iter().for_each(|host| drop(host.sh("touch /hold")));
    first.sh(&format!(
        "systemd-run -u upgrade -p KillMode=process --uid root {UPGRADE} --force --ssh-user admin"
    ));
    for step in ["Saved the cluster state", "host4: installing", "host4: upgraded"] {
        until(step, || first.sh("journalctl -u upgrade -o cat"), |log| log.contains(step));
    }
    let is_held = || managers.iter().any(|host| host.try_sh("test -e /held").code == 0);
    until("a manager restarts", is_held, |is_held| *is_held);
    first.sh("kill -INT -- -$(systemctl show -p MainPID --value upgrade)");
    managers.iter().for_each(|host| drop(host.sh("rm /hold")));
    // The manager can report its version only if it was unlocked.
    wait_for_nodes(first, &format!(" {VERSION}"), 2);
    assert!(first.try_sh("/srv/new/usr/bin/ctl status").stdout.contains("ctl cluster upgrade"));

    let backup = || first.sh("sha256sum /root/.config/shoal/backups/*");
    let (saved, resumed) = (backup(), upgrade(first, "--force"));
    assert_eq!((resumed.code, resumed.stderr.matches("installing").count()), (0, 2));
    assert_eq!(backup(), saved);
    deployment.deploy_unchanged();
    assert_eq!(first.sh("systemctl stop client; sort -u /requests"), "200");
    assert_eq!(hosts.each_ref().map(containers), before);
    let status = first.ctl(&["status"]).stdout;
    assert!(status.contains(&format!("{VERSION} (protocol {PROTOCOL_VERSION})")), "{status}");

    // The only alert is about the ports that ufw has no rule for.
    let alerts = || first.ctl(&["alerts", "--format", "api"]).stdout;
    until("the kept ports are reported", alerts, |all| all.contains("before the upgrade"));
    let events = first.sh("ctl events --since 1h --until 0s");
    for alert in events.lines().filter(|event| event.contains(" alert ")) {
        assert!(alert.contains("host_warning") && alert.contains("host4"), "{events}");
    }
    for host in &hosts {
        host.sh("test ! -e /var/lib/shoal-install; systemctl cat shoal | grep -e --detach-shims");
    }
    assert_eq!(upgrade(first, "").code, 0);

    deployment.check_invitation();
    deployment.check_anonymous_volume();
    deployment.check_backups();
}

#[test]
#[ignore = "make test-upgrade"]
fn upgrade_from_a_client_stops_at_each_problem() {
    let Some(lab) = SystemLab::new() else { return };
    let [manager, worker] = [1, 2].map(|number| old_host(&lab, number, "shoal.deb"));
    manager.start_agent();
    manager.sh("ctl cluster update --node-down-after 20s; ip address add 192.0.2.101/24 dev eth0");
    manager.import_images();
    worker.join(&manager, "worker");
    wait_for_nodes(&manager, "Ready", 2);
    let client = lab.boot(3);
    add_release(&client);
    client.sh("PATH=/srv/new/usr/bin:$PATH
        ctl context create lab --host ssh://root@192.0.2.101; ctl context use lab");

    let plan = upgrade(&client, "--dry-run");
    assert!(plan.code == 0 && plan.stdout.contains("ssh://root@192.0.2.101"));
    assert_stops(&upgrade(&client, "--force --ssh-option Port=23"), "--ssh host2=");
    manager.sh("ctl service create -d --name stuck --constraint node.labels.a==b busybox true");
    assert_stops(&upgrade(&client, "--force"), "service stuck has 0 of 1");
    let proceed = || upgrade(&client, "--force --allow-unhealthy");
    worker.sh("sed -i '1i typo = 1' /etc/shoal/agent.toml");
    assert_stops(&proceed(), "would not start again");
    assert!(!is_upgraded(&worker));

    worker.sh("sed -i 1d /etc/shoal/agent.toml; touch /broken");
    assert_stops(&proceed(), "the new agent did not start");
    assert_stops(&proceed(), "node host2 is down");
    assert!(!is_upgraded(&manager));
    worker.sh("rm /broken");
    wait_for_nodes(&manager, "Ready", 2);
    assert_eq!(proceed().code, 0);
    assert!(is_upgraded(&manager));
}

#[test]
#[ignore = "make test-upgrade"]
fn single_node_upgrades_without_ssh_and_keeps_its_edited_unit() {
    let Some(lab) = SystemLab::new() else { return };
    let host = old_host(&lab, 1, "shoal.tar.gz");
    host.sh("sed -i '/^ExecStart=/s|$| --data-dir /srv/data|' /etc/systemd/system/shoal.service
        systemctl daemon-reload; systemctl stop ssh");
    host.start_agent();
    host.import_images();
    start_service(&host);
    let before = containers(&host);
    add_release(&host);

    let run = |options| host.try_sh(&format!("/srv/new/usr/bin/ctl cluster upgrade -f {options}"));
    host.sh("ctl cluster update --autolock; mv /srv/old /srv/old.tar.gz");
    assert_stops(&run("--package /srv/old.tar.gz"), "the files to install have");
    assert_stops(&run("--package /media/shoal.deb"), "needs the .tar.gz package");
    let output = run("--backup /srv/state");
    assert!(output.code == 0 && output.stderr.contains("was edited and is kept"), "{output:#?}");
    assert!(is_upgraded(&host));
    assert_eq!(containers(&host), before);
    assert_eq!(host.sh("stat -c %a /srv/state"), "600");
}
