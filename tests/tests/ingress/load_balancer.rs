//! The ingress behind HAProxy.

use std::fs;

use shoal_prereq::program;
use shoal_tests::{Agent, BackgroundProcess, Host, TestCluster, serial_guard};

use super::acme::pebble;
use super::{Curl, cannot_run, deploy, self_signed, until_listed};

pub(crate) const HEALTH_PATH: &str = "/.well-known/shoal/health";

/// Starts HAProxy with `sections`, in which `CERT` stands for a self-signed certificate.
pub(crate) fn haproxy(host: &Host, agent: &Agent, sections: &str) -> BackgroundProcess {
    let pem = self_signed(agent, "haproxy", "DNS:shop.example.com");
    let pem =
        agent.file("haproxy.pem", &pem.map(|path| fs::read_to_string(path).unwrap()).concat());
    let config = format!(
        "global\n maxconn 100\ndefaults\n timeout connect 5s\n timeout client 30s\n \
         timeout server 30s\n option httpchk {HEALTH_PATH}\n{}\n",
        sections.replace("CERT", &pem)
    );
    host.start(&program("haproxy"), &["-db", "-f", &agent.file("haproxy.cfg", &config)])
}

#[test]
fn first_order_succeeds_behind_a_proxy_that_redirects_to_https() {
    let _turn = serial_guard();
    if cannot_run() {
        return;
    }
    let direct = |agent: &mut Agent| agent.set_environment(&[("NO_PROXY", "*")]);
    let cluster = TestCluster::start_prepared(1, 0, &[], direct);
    let (agent, [balancer, client]) =
        (&cluster.managers[0], [50, 51].map(|n| cluster.switch.host(n)));
    let node = agent.host.address();
    let sections = format!(
        "listen cdn
           mode http
           bind :80
           bind :443 ssl crt CERT
           http-request redirect prefix https://shop.example.com unless {{ ssl_fc }}
           server node {node}:443 ssl verify none sni req.hdr(host)
         listen tcp
           bind :8443
           server node {node}:443 send-proxy-v2"
    );
    let _haproxy = haproxy(&balancer, agent, &sections);
    // The CA runs on the load balancer's host, to which all names resolve.
    let only_dns = ["-http01", "", "-https01", "", "-tlsalpn01", "", "-defaultIPv6", ""];
    let _dns = balancer.start("pebble-challtestsrv", &only_dns);
    let [trusted, _] = self_signed(agent, "pebble", &format!("IP:{}", balancer.address()));
    let directory = format!("https://{}:14000/dir", balancer.address());
    agent.must(&["ingress", "update", "--acme-directory", &directory, "--acme-ca", &trusted]);
    let refused = agent.ctl(&["ingress", "update", "--proxy-protocol"]);
    assert!(refused.stderr.contains("--trusted-proxy-add"), "{refused:?}");
    agent.must(&[
        "ingress",
        "update",
        "--proxy-protocol",
        "--trusted-proxy-add",
        balancer.address(),
    ]);
    agent.import_packed("python");
    deploy(agent, "shop", "services: {web: {<<: *app, x-shoal-ingress: 'shop.example.com:8000'}}");

    // The fallback certificate does not hide that the host has none.
    until_listed(agent, "certificate failed");
    let direct = Curl { from: &client, to: &agent.host, ca: &trusted };
    direct.expect("https://shop.example.com/", "curl: (60)");
    direct.expect(&format!("-k https://{node}{HEALTH_PATH}"), "HTTP/2 200");
    direct.expect(&format!("http://{node}{HEALTH_PATH}"), "200 OK");
    direct.expect("--haproxy-protocol http://shop.example.com/", "400 Bad Request");

    let _pebble = pebble(&balancer, agent, 14000, 3600);
    let proxied = Curl { to: &balancer, ..direct };
    let root = agent.file("root.pem", &proxied.expect("-k https://ca:14001/roots/0", "END CERT"));
    proxied.expect("-k https://ca:14000/dir", "newOrder");
    proxied.expect("-kL http://shop.example.com/", "port 8000");
    agent.must(&["ingress", "update", "--acme-email", "ops@example.com"]);
    Curl { ca: &root, ..proxied }.expect(
        "-H X-Forwarded-For:203.0.113.9 https://shop.example.com:8443/",
        &format!("x-forwarded-for: {}\r", client.address()),
    );
}
