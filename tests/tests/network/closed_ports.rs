//! The ports that a client outside a cluster reaches behind ufw and firewalld.

use shoal_tests::{Output, System, SystemLab, until};

/// A database on the last host, a second published port, and a route that admits no client here.
const STACK: &str = "
x-base: &base
  image: busybox
  stop_grace_period: 0s
  deploy: {placement: {constraints: [node.hostname == host3]}}
services:
  db:
    <<: *base
    command: nc -ll -p 80 -e sh -c 'read -r _; netstat -tn | grep -e ESTABLISHED -e CLOSE_WAIT'
    ports: ['5432:80', '6379:80']
  web:
    <<: *base
    command: httpd -f -h /etc
    ports: ['8080:80']
    x-shoal-ingress: [{host: shop.test, port: 80, tls: none, allow: [203.0.113.7]}]
";

/// Prints the TCP ports of an address that accept a connection.
const SCAN: &str = "
import resource, select, socket, sys, time
resource.setrlimit(resource.RLIMIT_NOFILE, (9000, 9000))
family = socket.AF_INET6 if ':' in sys.argv[1] else socket.AF_INET
for first in range(1, 65536, 8192):
    sockets = [(port, socket.socket(family)) for port in range(first, min(first + 8192, 65536))]
    for port, client in sockets:
        client.setblocking(False)
        client.connect_ex((sys.argv[1], port))
    time.sleep(0.3)
    for port, client in sockets:
        if client.connect_ex((sys.argv[1], port)) == 0:
            print(port)
        client.close()
";

const UFW: &str = "for node in 1 2 3; do ufw allow from 192.0.2.$node; done
    ufw allow 80,443/tcp; ufw deny 5432/tcp; ufw --force enable";
const FIREWALLD: &str = "firewall-offline-cmd --new-zone=nodes
    firewall-offline-cmd --zone=nodes --set-target=ACCEPT
    firewall-offline-cmd --zone=nodes --add-source=192.0.2.0/30
    systemctl start firewalld";

/// Returns the IPv4 and the IPv6 address of a host.
fn addresses(host: &System) -> [String; 2] {
    [host.address().to_owned(), host.address().replace("192.0.2.", "2001:db8::")]
}

/// Returns the connection as the database sees it, or an empty string if the port is closed.
fn connect(lab: &SystemLab, address: &str, port: u16) -> String {
    let script = format!("echo | timeout 2 busybox nc {address} {port}");
    Output::of(lab.outside("sh").args(["-c", &script])).stdout
}

fn expect_port(lab: &SystemLab, address: &str, port: u16, is_open: bool) {
    let what = format!("port {port} of {address} is open: {is_open}");
    until(&what, || connect(lab, address, port), |seen| seen.is_empty() != is_open);
}

#[test]
#[ignore = "make acceptance"]
fn client_reaches_only_what_the_firewall_and_the_route_admit() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(1, 2);
    let add_ipv6 = ["address", "add", "2001:db8::254/64", "dev", "br0", "nodad"];
    assert_eq!(Output::of(lab.outside("ip").args(add_ipv6)).code, 0);
    hosts[1]
        .sh("sed -i '1i firewall = \"iptables\"' /etc/shoal/agent.toml; systemctl restart shoal");
    for (host, firewall) in hosts.iter().zip([UFW, UFW, FIREWALLD]) {
        let device = "$(ip -o route show default | cut -d ' ' -f 5)";
        host.sh(&format!("ip address add {}/64 dev {device} nodad", addresses(host)[1]));
        host.sh(firewall);
    }

    let saved = || hosts[2].sh("firewall-cmd --permanent --zone=trusted --list-interfaces");
    until("the agent has registered with firewalld", saved, |saved| saved.contains("sh00+"));

    hosts[0].write("/srv/app/compose.yml", STACK);
    let output = hosts[0].sh("ctl stack deploy -f /srv/app/compose.yml app 2>&1");
    let command = |start: &str| {
        let mut quoted = output.split('`');
        let found = quoted.find(|text| text.starts_with(start) && text.contains("6379/tcp"));
        found.unwrap_or_else(|| panic!("the deploy should print a command: {output}")).to_owned()
    };
    let local = || hosts[0].try_sh("echo | timeout 5 busybox nc 127.0.0.1 6379").stdout;
    until("the database responds on loopback", local, |seen| !seen.is_empty());
    for address in hosts.iter().flat_map(addresses) {
        assert_eq!(connect(&lab, &address, 6379), "", "{address}");
    }

    for (host, program) in hosts.iter().zip(["ufw", "ufw", "firewall-cmd"]) {
        host.sh(&command(program));
        let [ipv4, ipv6] = addresses(host);
        for (address, source) in [(&ipv4, SystemLab::OUTSIDE), (&ipv6, "192.0.0.8")] {
            until(source, || connect(&lab, address, 6379), |seen| seen.contains(source));
            let scan = || Output::of(lab.outside("python3").args(["-c", SCAN, address])).stdout;
            until(&format!("the open ports of {address}"), scan, |open| open == "80\n443\n6379\n");
        }

        for url in [format!("http://{ipv4}/hostname"), format!("http://[{ipv6}]/hostname")] {
            let args = ["-gsi", "--noproxy", "*", "-H", "Host: shop.test", &url];
            let response = Output::of(lab.outside("curl").args(args)).stdout;
            assert!(response.starts_with("HTTP/1.1 403"), "{url}: {response}");
        }
    }

    // ufw refuses the sixth connection within 30 seconds.
    hosts[0].sh("ufw limit 6379/tcp");
    expect_port(&lab, hosts[0].address(), 6379, false);
    hosts[0].sh("ufw allow 6379/tcp");
    expect_port(&lab, hosts[0].address(), 6379, true);

    // Rules for single sources apply without a deploy, and survive a reload.
    let client = SystemLab::OUTSIDE;
    let ufw = format!("ufw insert 1 deny from {client}; ufw reload");
    let rule = format!("rule family=ipv4 source address={client} drop");
    let firewalld =
        format!("firewall-cmd --permanent --add-rich-rule='{rule}'; firewall-cmd --reload");
    for (host, script) in hosts.iter().zip([&ufw, &ufw, &firewalld]) {
        host.sh(script);
        let [ipv4, ipv6] = addresses(host);
        expect_port(&lab, &ipv4, 6379, false);
        expect_port(&lab, &ipv6, 6379, true);
        assert_ne!(host.sh("echo | timeout 5 busybox nc 127.0.0.1 5432"), "");
    }

    // Without LLMNR, as on Ubuntu, systemd-resolved refuses a name without a dot.
    hosts[2].sh("resolvectl llmnr eth0 no");
    let lookup = hosts[2].sh("ctl run --rm busybox nslookup -type=a missing 2>&1 || true");
    assert!(lookup.contains("NXDOMAIN"), "{lookup}");
}
