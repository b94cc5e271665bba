//! Containers that route for other containers or share a floating address.

use shoal_tests::connectivity::get;
use shoal_tests::until;

use crate::compatibility::compose_platforms::on_each_platform;

#[test]
#[ignore = "make acceptance"]
fn application_uses_gateway_container_as_default_route() {
    let compose = include_str!("gateways/gateway.yml");
    on_each_platform(compose, &["nginx", "router"], &[1, 3], |project| {
        let reaches_lan = || project.exec("app", "ping -c 1 -W 2 192.0.2.2").code == 0;
        // Only a gateway on the same node is usable. No placement may bypass the gateway.
        if project.hosts().len() == 1 {
            until(
                "the origin sees the gateway as its client",
                || project.exec("app", "timeout 5 wget -qO- http://127.0.0.1/"),
                |output| output.stdout == "10.78.0.20",
            );
            until("the LAN is reachable through the gateway", reaches_lan, |reaches| *reaches);
        }
        project.must("gateway", "nft add rule ip gateway forward drop");
        project.must("gateway", "ping -c 1 -W 10 192.0.2.2");
        assert!(!reaches_lan(), "traffic bypasses the gateway");
    });
}

#[test]
#[ignore = "make acceptance"]
fn keepalived_moves_floating_address() {
    on_each_platform(include_str!("gateways/keepalived.yml"), &["router"], &[1], |project| {
        let expect_master = |master: &str, other: &str| {
            let url = "http://10.77.0.100/hostname";
            let state = || {
                let from_client = project.exec("client", &format!("timeout 3 wget -qO- {url}"));
                let from_host = get(project.hosts()[0], url).unwrap_or_default();
                ([from_client.stdout, from_host], project.must(other, "ip address"))
            };
            until(&format!("{master} is the only master"), state, |(responses, addresses)| {
                responses.iter().all(|response| response.trim() == master)
                    && !addresses.contains("10.77.0.100")
            });
        };
        expect_master("first", "second");
        project.must("first", "echo 1 >/run/fault");
        expect_master("second", "first");
        project.must("first", "echo 0 >/run/fault");
        expect_master("first", "second");
    });
}
