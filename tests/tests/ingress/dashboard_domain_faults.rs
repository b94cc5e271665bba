//! The dashboard's domain with an ACME certificate, an edge node and failing managers.

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::acme::pebble;
use super::{Curl, self_signed};

const HOST: &str = "shoal.example.com";

#[test]
#[ignore = "make acceptance"]
fn domain_survives_the_loss_of_any_manager_and_of_the_quorum() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let direct = |agent: &mut Agent| agent.set_environment(&[("NO_PROXY", "*")]);
    let mut cluster = TestCluster::start_prepared(3, 1, &["--election-timeout", "3s"], direct);
    let (outside, manager) = (cluster.switch.host(50), &cluster.managers[0]);
    let edge = &cluster.workers[0].host;
    manager.must(&["cluster", "update", "--edge-nodes", "node.role==worker"]);
    let [trusted, _] = self_signed(manager, "pebble", &format!("IP:{}", outside.address()));
    let directory = format!("https://{}:14000/dir", outside.address());
    manager.must(&["ingress", "update", "--acme-directory", &directory, "--acme-ca", &trusted]);
    let only_dns = ["-http01", "", "-https01", "", "-tlsalpn01", "", "-defaultIPv6", ""];
    let _dns = outside.start("pebble-challtestsrv", &only_dns);
    let _pebble = pebble(&outside, manager, 14000, 3600);
    let local = Curl { from: &outside, to: &outside, ca: &trusted };
    let root = manager.file("root.pem", &local.expect("-k https://ca:14001/roots/0", "END CERT"));

    let failed = manager.ctl(&["dashboard", "publish", HOST]);
    assert!(failed.code != 0 && failed.stderr.contains("DNS records"), "{failed:?}");
    let record = serde_json::json!({"host": HOST, "addresses": [edge.address()]});
    local.expect(&format!("-d {record} http://dns:8055/add-a"), "200 OK");
    manager.must(&["dashboard", "publish", HOST]);
    assert!(!manager.host.run("ss", &["-ltn"]).contains(":443 "));

    let (curl, url) = (Curl { from: &outside, to: edge, ca: &root }, format!("https://{HOST}/"));
    curl.expect(&url, "<title>");
    let next = format!("next.{HOST}");
    let failed = manager.ctl(&["dashboard", "publish", "--force", &next]);
    assert!(failed.code != 0 && failed.stderr.contains("stays in use"), "{failed:?}");
    curl.expect(&url, "<title>");
    let record = serde_json::json!({"host": next, "addresses": [edge.address()]});
    local.expect(&format!("-d {record} http://dns:8055/add-a"), "200 OK");
    manager.must(&["dashboard", "publish", "--force", &next]);
    let url = format!("https://{next}/");
    curl.expect(&url, "<title>");
    for number in 1..=3 {
        cluster.switch.plug(number, false);
        curl.expect(&url, "<title>");
        cluster.switch.plug(number, true);
    }
    let settings = ["--proxy-protocol", "--trusted-proxy-add", outside.address()];
    let update = || manager.ctl(&[&["ingress", "update"][..], &settings].concat());
    until("a leader is back", update, |output| output.code == 0);
    curl.expect(&format!("--haproxy-protocol {url}"), "<title>");

    cluster.managers[0].kill("-9");
    cluster.managers[1].kill("-9");
    // The new agent cannot get the settings, and must leave the proxy and its firewall rules alone.
    cluster.workers[0].kill("-9");
    cluster.workers[0].restart_worker();
    Curl { from: &outside, to: &cluster.workers[0].host, ca: &root }.expect(&url, "<title>");
}
