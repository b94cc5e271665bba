//! The node's network next to udev, firewalld, ufw and Docker.

use shoal_tests::{System, SystemLab, until};

/// A stack on the second host with a published port and an HTTPS route.
const STACK: &str = "
x-base: &base
  image: busybox
  command: sh -c 'mkdir /www; echo served >/www/index.html; exec httpd -f -h /www'
  stop_grace_period: 0s
  deploy: {placement: {constraints: [node.hostname == host2]}}
services:
  db: *base
  web:
    <<: *base
    container_name: web
    ports: ['8080:80']
    x-shoal-ingress: [{host: shop.test, port: 80, tls: internal}]
";
const OPEN_NODE_PORTS: &str = "firewall-offline-cmd --add-port=2377/tcp --add-port=2377-2378/udp";

fn deploy(manager: &System) {
    manager.write("/srv/app/compose.yml", STACK);
    manager.sh("ctl stack deploy -f /srv/app/compose.yml app");
}

/// Waits until all kinds of traffic from and to [`STACK`] pass.
fn wait_for_traffic(lab: &SystemLab, worker: &System, what: &str) {
    let failing = || {
        let mut failing = Vec::new();
        for target in ["db", SystemLab::OUTSIDE] {
            let request = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | timeout 2 nc {target} 80");
            if !worker.ctl(&["exec", "web", "sh", "-c", &request]).stdout.contains("200 OK") {
                failing.push(target.to_owned());
            }
        }
        for node in ["192.0.2.1", "192.0.2.2"] {
            for (scheme, port) in [("http", 8080), ("https", 443)] {
                let resolve = format!("shop.test:{port}:{node}");
                let url = format!("{scheme}://shop.test:{port}/");
                let args = ["-fsk", "-m", "2", "--noproxy", "*", "--resolve", &resolve, &url];
                if !lab.outside("curl").args(args).output().unwrap().status.success() {
                    failing.push(resolve);
                }
            }
        }
        failing
    };
    until(what, failing, Vec::is_empty);
}

/// Returns the commands in the firewall findings of a host.
fn fixes(manager: &System, host: &System) -> Vec<String> {
    let node = manager.must(&["node", "inspect", "--format", "api", host.name()]);
    let is_fix = |text: &&str| text.starts_with("ufw ") || text.starts_with("firewall-cmd ");
    // The node also reports templates, for the ports that are not published yet.
    let fields = node.lines().filter(|line| !line.contains("{FIRST"));
    fields.flat_map(|line| line.split('`')).filter(is_fix).map(str::to_owned).collect()
}

fn apply_fixes(manager: &System, host: &System, count: usize) {
    let fixes = || fixes(manager, host);
    host.sh(&until("the ports are reported", fixes, |all| all.len() == count).join("\n"));
    until("the findings are cleared", fixes, Vec::is_empty);
}

#[test]
#[ignore = "make acceptance"]
fn mesh_works_although_udev_sets_strict_rp_filter() {
    let Some(lab) = SystemLab::new() else { return };
    let (_outside, hosts) = (lab.serve_outside(), lab.cluster(1, 0));
    let worker = lab.boot(2);
    worker.write("/etc/sysctl.d/50-strict.conf", "net.ipv4.conf.*.rp_filter = 1\n");
    worker.install();
    worker.join(&hosts[0], "worker");
    worker.import_images();
    deploy(&hosts[0]);
    wait_for_traffic(&lab, &worker, "traffic passes on new interfaces");
    worker.write(
        "/etc/sysctl.d/60-more.conf",
        "net.ipv4.conf.*.proxy_arp = 0\nnet.ipv4.ip_forward = 0\n",
    );
    worker.sh("/usr/lib/systemd/systemd-sysctl --prefix=/net/ipv4");
    wait_for_traffic(&lab, &worker, "traffic passes after the settings are applied again");
    hosts[0].must(&["network", "check"]);
}

/// Runs firewalld with the backend `theirs` next to an agent with the backend `ours`.
fn works_with_firewalld(theirs: &str, ours: &str) {
    let Some(lab) = SystemLab::new() else { return };
    let (_outside, hosts) = (lab.serve_outside(), lab.cluster(1, 1));
    let (manager, worker) = (&hosts[0], &hosts[1]);
    worker.sh(&format!(
        "sed -i 's/^FirewallBackend=.*/FirewallBackend={theirs}/' /etc/firewalld/firewalld.conf
         sed -i '1i firewall = \"{ours}\"' /etc/shoal/agent.toml; systemctl restart shoal
         {OPEN_NODE_PORTS} --add-port=8080/tcp"
    ));
    deploy(manager);
    for step in
        ["systemctl enable --now firewalld", "firewall-cmd --reload", "systemctl restart firewalld"]
    {
        worker.sh(&format!("{step}; firewall-cmd --add-port=9000/tcp"));
        wait_for_traffic(&lab, worker, step);
        worker.sh("firewall-cmd --query-port=9000/tcp");
    }
    // No traffic depends on the agent to get through a reload.
    let saved = || worker.sh("firewall-cmd --permanent --list-all-zones");
    let entries = ["sh00+", "shoalvx-00", "port=\"443\""];
    until("the entries are saved", saved, |all| entries.iter().all(|entry| all.contains(*entry)));
    worker.reboot();
    wait_for_traffic(&lab, worker, "traffic passes after a reboot");
    let log = worker.journal();
    assert!(!log.contains(" blocks ") && !log.contains("policy_drop"), "{log}");

    // Other nodes must not bypass the worker's zones through its overlay address.
    let address = worker.sh("ip address show shoal-00 | grep -o 'inet 169[0-9.]*' | cut -c 6-");
    worker.sh("systemd-run busybox httpd -f -p 5432 -h /etc");
    let request = |host: &System| host.try_sh(&format!("curl -fsm 5 {address}:5432/hostname")).code;
    until("the server listens", || request(worker), |code| *code == 0);
    assert_ne!(request(manager), 0);
    worker.sh("firewall-cmd --zone=trusted --add-port=5432/tcp");
    assert_eq!(request(manager), 0);

    worker.sh("firewall-cmd --remove-port=2377-2378/udp; firewall-cmd --add-port=443/tcp");
    apply_fixes(manager, worker, 1);
    manager.must(&["network", "check"]);

    worker.sh("dpkg -r shoal; firewall-cmd --query-port=443/tcp");
    let zones = worker.sh("firewall-cmd --list-all-zones; cat /etc/firewalld/zones/*.xml");
    assert!(["sh00", "shoal", "32000"].iter().all(|own| !zones.contains(own)), "{zones}");
}

#[test]
#[ignore = "make acceptance"]
fn firewalld_needs_no_manual_steps() {
    works_with_firewalld("nftables", "nftables");
}

#[test]
#[ignore = "make acceptance"]
fn firewalld_on_iptables_needs_no_manual_steps() {
    works_with_firewalld("iptables", "nftables");
}

#[test]
#[ignore = "make acceptance"]
fn firewalld_needs_no_manual_steps_for_an_agent_on_iptables() {
    works_with_firewalld("nftables", "iptables");
}

#[test]
#[ignore = "make acceptance"]
fn ports_that_ufw_blocks_raise_an_alert_with_the_command() {
    let Some(lab) = SystemLab::new() else { return };
    let (_outside, hosts) = (lab.serve_outside(), lab.cluster(1, 1));
    let (manager, worker) = (&hosts[0], &hosts[1]);
    for host in &hosts {
        host.sh("ufw --force enable");
        // Without routes, only the ports for other nodes are in use.
        apply_fixes(manager, host, 1);
    }
    deploy(manager);
    let routes = || manager.sh("ctl ingress ls 2>&1");
    let command = "ufw allow 80/tcp && ufw allow 443/tcp";
    until("the route is blocked", routes, |all| all.contains(" blocked") && all.contains(command));
    let alerts = || manager.must(&["alerts", "--format", "api"]);
    until("an alert has the command", alerts, |alerts| alerts.contains(command));
    // One command is for the ingress, and one for the published port.
    hosts.iter().for_each(|host| apply_fixes(manager, host, 2));
    wait_for_traffic(&lab, worker, "traffic passes");
    until("the route is ready", routes, |all| all.contains(" ready") && !all.contains("ufw"));
}

#[test]
#[ignore = "make acceptance"]
fn removal_restores_forwarding_unless_docker_uses_it() {
    let Some(lab) = SystemLab::new() else { return };
    let (_outside, host) = (lab.serve_outside(), lab.boot(1));
    let forwarding = || host.sh("cat /proc/sys/net/ipv4/ip_forward");
    let start = || {
        assert_eq!(forwarding(), "0");
        host.install();
        host.start_agent();
        host.import_images();
        host.sh("ctl run -d busybox sleep 1000");
        assert_eq!(forwarding(), "1");
    };
    host.sh("echo 0 >/proc/sys/net/ipv4/ip_forward");
    start();
    host.sh("dpkg -P shoal");
    start();
    host.sh("systemctl start docker; ctl save busybox | docker load
             docker run -d --name theirs -p 8099:80 busybox httpd -f -h /etc");
    let page = || lab.get("http://192.0.2.1:8099/hostname");
    until("Docker's port is open", page, Option::is_some);
    let output = host.sh("dpkg -r shoal 2>&1");
    assert!(
        output.contains("IP forwarding stays enabled") && output.contains("docker0"),
        "{output}"
    );
    assert!(page().is_some());
    host.sh(&format!("docker exec theirs ping -c 1 -W 5 {}", SystemLab::OUTSIDE));
    assert!(!host.sh("nft list ruleset; ip link").to_lowercase().contains("shoal"));
}

#[test]
#[ignore = "make acceptance"]
fn old_nft_makes_the_agent_use_iptables() {
    let Some(lab) = SystemLab::new() else { return };
    let host = lab.boot(1);
    let script =
        "#!/bin/sh\n[ $1 = --version ] || exec /usr/sbin/nft \"$@\"\necho nftables v0.9.8\n";
    host.write("/usr/local/sbin/nft", script);
    host.sh("chmod +x /usr/local/sbin/nft");
    host.install();
    let refusal =
        host.sh("PATH=/usr/local/sbin:$PATH; ! timeout 20 agent --firewall nftables 2>&1");
    assert!(refusal.contains("nft 0.9.8 is too old"), "{refusal}");
    host.start_agent();
    assert!(host.must(&["info"]).contains("iptables"));
}
