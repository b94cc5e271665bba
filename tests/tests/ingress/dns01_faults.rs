//! DNS-01 orders with a failing leader and failing providers.

use shoal_tests::until;

use super::dns01::{DnsLab, KEY};

#[test]
#[ignore = "make acceptance"]
fn new_leader_deletes_challenge_records_and_renews_the_wildcard() {
    let Some(mut lab) = DnsLab::start(3, 20) else { return };
    lab.add("webhook", "ann:hunter2", "--zone hook.example.com", 0);
    let _ = lab.agent().file("gate", "");
    let hosts: Vec<String> = (0..20).map(|index| format!("h{index}.hook.example.com")).collect();
    lab.route("slow", &hosts.iter().map(String::as_str).collect::<Vec<_>>());
    let pending = || lab.records().iter().filter(|record| record.contains(".hook.")).count();
    until("the webhook holds all the orders that it may", pending, |count| *count == 16);

    lab.add("rfc2136", KEY, "--zone apps.example.com --wildcard *.apps.example.com", 0);
    lab.route("shop", &["shop.apps.example.com", "www.example.com"]);
    lab.serial("www.example.com");
    let first = lab.serial("shop.apps.example.com");
    assert!(!lab.agent().must(&["ingress", "ls", "slow"]).contains("failed"));

    lab.agent().must(&["stack", "rm", "slow"]);
    lab.cluster.managers[0].kill("-9");
    lab.until_clean();
    let second = until("a renewal", || lab.serial("shop.apps.example.com"), |new| *new != first);
    until("another renewal", || lab.serial("shop.apps.example.com"), |new| *new != second);
}

#[test]
#[ignore = "make acceptance"]
fn broken_or_removed_provider_stops_no_site_and_leaves_no_record() {
    let Some(lab) = DnsLab::start(1, 3600) else { return };
    lab.add("cloudflare", "wrong", "--zone example.com --wildcard *.example.com --skip-check", 0);
    lab.route("shop", &["www.example.com", "private.example.com"]);
    lab.serial("www.example.com");
    let list = || lab.agent().ctl(&["ingress", "ls"]).stderr;
    until("the reason", list, |text| text.contains("private.example.com: DNS provider cloudflare"));
    let token = lab.agent().file("token", "hunter2");
    lab.agent().must(&["ingress", "dns", "update", "cloudflare", "--credentials", &token]);
    let serials = || ["www.example.com", "private.example.com"].map(|host| lab.serial(host));
    until("both hosts use the wildcard", serials, |[first, second]| first == second);
    lab.until_clean();
    lab.agent().expect_exit(1, &["ingress", "dns", "rm", "cloudflare"]);
    lab.agent().must(&["ingress", "dns", "rm", "--force", "cloudflare"]);
    until("the hosts use their own certificates", serials, |[first, second]| first != second);

    let _ = lab.agent().file("gate", "");
    lab.add("webhook", "ann:hunter2", "--zone example.com --wildcard *.hook.example.com", 0);
    until("a challenge record", || lab.records().concat(), |all| all.contains(".hook."));
    lab.agent().must(&["ingress", "dns", "rm", "--force", "webhook"]);
    lab.until_clean();
}
