//! A current Pebble, behind a relay that adds the limits and faults of Let's Encrypt.

use std::fs;
use std::time::{Duration, SystemTime};

use serde_json::json;
use shoal_proto::Timestamp;
use shoal_tests::{Agent, TestCluster, images_missing, skip, test_artifact, until};

use super::acme::{served, start_pebble};
use super::{Curl, self_signed, until_listed};

#[test]
#[ignore = "make acceptance"]
fn orders_and_renewals_follow_the_ca() {
    if skip() || images_missing([]) {
        return;
    }
    let direct = |agent: &mut Agent| agent.set_environment(&[("NO_PROXY", "*")]);
    let mut cluster = TestCluster::start_prepared(1, 0, &[], direct);
    let (outside, agent) = (cluster.switch.host(50), &cluster.managers[0]);
    let [trusted, _] = self_signed(agent, "pebble", &format!("IP:{}", outside.address()));
    let only_dns = "-http01= -https01= -tlsalpn01= -defaultIPv6= -defaultIPv4";
    let only_dns: Vec<_> = only_dns.split(' ').chain([agent.host.address()]).collect();
    let _dns = outside.start("pebble-challtestsrv", &only_dns);
    let program = test_artifact("pebble/usr/bin/pebble");
    let _pebble = start_pebble(program.to_str().unwrap(), &outside, agent, 14000, 90 * 86400);
    let relay = agent.file("relay.py", include_str!("acme_faults.py"));
    let _relay = outside.start("python3", &[&relay, agent.dir().to_str().unwrap()]);
    let events_path = agent.file("events", "");
    let events = || fs::read_to_string(&events_path).unwrap();

    let local = Curl { from: &outside, to: &outside, ca: &trusted };
    local.expect("-k https://ca:14443/dir", "renewalInfo");
    let root = agent.file("root.pem", &local.expect("-k https://ca:14001/roots/0", "END CERT"));
    let directory = format!("https://{}:14443/dir", outside.address());
    agent.must(&["ingress", "update", "--acme-directory", &directory, "--acme-ca", &trusted]);

    // A migration brings more hosts at once than the CA has nonces for.
    let mut names = ["shop", "outage", "slow", "limited"].map(str::to_owned).to_vec();
    names.extend((0..16).map(|number| format!("site{number}")));
    let routes: Vec<_> = names.iter().map(|name| format!("{name}.example.com:80")).collect();
    let web = json!({"image": "busybox", "command": "httpd -f -h /etc", "x-shoal-ingress": routes});
    let file = agent.file("shop.yml", &json!({"services": {"web": web}}).to_string());
    agent.import_busybox();
    agent.must(&["stack", "deploy", "--detach", "-f", &file, "shop"]);

    // The leader asks about each new certificate once.
    let checks = || events().matches("checked 200").count();
    until("the other certificates are issued", checks, |count| *count >= 18);
    until("the slow validation is still polled", events, |events| {
        events.contains("polled after 4")
    });
    until("the slow certificate is issued", checks, |count| *count == 19);
    let curl = Curl { from: &outside, to: &agent.host, ca: &root };
    for name in names.iter().filter(|name| *name != "limited") {
        curl.expect(&format!("https://{name}.example.com/hostname"), " 200");
        assert_eq!(events().matches(&format!("ordered {name}.")).count(), 1, "{}", events());
    }
    assert!(!events().contains("/nonce-plz"), "{}", events());
    // The slow host has taken more than a minute, after which a rejection would be retried.
    assert_eq!(events().matches("rateLimited").count(), 1, "{}", events());
    let listed = until_listed(agent, "asks to try again later: 429");
    assert!(listed.contains("in 3 hours"), "{listed}");

    // The CA asks for an early renewal, as before a revocation. A new leader checks at once.
    let old = served(&outside, &cluster.managers);
    let ago = |hours: u64| Timestamp::from(SystemTime::now() - Duration::from_secs(hours * 3600));
    let window =
        json!({"suggestedWindow": {"start": ago(2).to_string(), "end": ago(1).to_string()}});
    let pem = format!("-----BEGIN CERTIFICATE-----{}CERTIFICATE-----\n", old.first().unwrap());
    let update = json!({"Certificate": pem, "ARIResponse": window.to_string()});
    let update = agent.file("window.json", &update.to_string());
    local.expect(&format!("-k -d @{update} https://ca:14001/set-renewal-info/"), " 200");
    cluster.managers[0].kill("-TERM");
    cluster.managers[0].restart();
    let is_new = |now: &_| *now != old && *now != [String::new()].into();
    until("the certificate is renewed", || served(&outside, &cluster.managers), is_new);
    let replaced: Vec<_> =
        events().lines().filter(|line| line.starts_with("replaced")).map(str::to_owned).collect();
    assert_eq!(replaced, ["replaced shop.example.com"]);

    // A new account cannot replace the old account's certificate, so it places a plain order.
    let agent = &cluster.managers[0];
    let old = served(&outside, &cluster.managers);
    let _ = agent.file("deactivate", "");
    agent.must(&["ingress", "renew", "shop.example.com"]);
    until("a new account renews it", || served(&outside, &cluster.managers), |now| *now != old);
    assert!(events().contains("refused /order-plz unauthorized"), "{}", events());
    Curl { from: &outside, to: &agent.host, ca: &root }
        .expect("https://shop.example.com/hostname", " 200");
}
