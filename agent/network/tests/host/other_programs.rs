//! Tests the settings that the engine shares with other programs on the host.

use std::fs;
use std::net::UdpSocket;

use shoal_network::{AttachRequest, Desired, FirewallKind, InterfaceSettings, Overlay, Peer};

use crate::fixture::{self, idle, neighbour, reaches, run, until};
use crate::host_protection::desired;
use crate::switching;

fn sh(script: &str) -> String {
    run("sh", &["-ec", script])
}

fn with_peer() -> Desired {
    let overlay = Overlay {
        mirrors: Default::default(),
        local_addr: [192, 0, 2, 1].into(),
        peers: [([192, 0, 2, 2].into(), Peer { port: 2377, is_unresponsive: false })].into(),
        routes: Default::default(),
        addresses: [].into(),
    };
    Desired { overlay: Some(overlay), ..desired() }
}

pub(crate) fn changed_sysctls_are_repaired() {
    let _outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        let mut desired = with_peer();
        desired.networks[0].subnet6 = Some("fd00:64::/64".parse().unwrap());
        engine.apply(&desired).await.unwrap();
        let request = AttachRequest {
            network: desired.networks[0].clone(),
            address: desired.containers[0].attachments[0].address,
            mtu: None,
            settings: InterfaceSettings::default(),
        };
        engine.attach("one", &idle(), &[request]).await.unwrap();
        let state = || {
            sh("set +e; cd /proc/sys/net; ip -6 route | grep -o '^fd00[^ ]*'; ip address | grep 'fe80::1/'
                grep -s . ipv?/conf/sh*/* ipv4/neigh/sh*/proxy_delay ipv6/conf/up0/accept_ra; true")
        };
        let before = state();
        sh("cd /proc/sys/net; veth=$(ls ipv4/conf | grep -x 'sh.\\{12\\}')
            echo 1 >ipv6/conf/up0/accept_ra; echo 80 >ipv4/neigh/$veth/proxy_delay
            echo 0 | tee ipv4/conf/$veth/proxy_arp ipv4/conf/$veth/accept_local
            echo 1 | tee ipv4/conf/shoalvx*/rp_filter ipv4/conf/$veth/rp_filter
            for device in $veth 'shoalvx*'; do
                echo 1 | tee ipv4/conf/$device/send_redirects ipv6/conf/$device/accept_ra \
                    ipv6/conf/$device/accept_redirects ipv6/conf/$device/disable_ipv6
                echo 0 | tee ipv4/conf/$device/forwarding
            done");
        let lost = || {
            let now = state();
            before.lines().filter(|line| !now.contains(line)).collect::<Vec<_>>()
        };
        until("the settings are restored", lost, Vec::is_empty).await;
        engine.detach("one").await.unwrap();
        engine.remove_all().await.unwrap();
    });
}

pub(crate) fn removal_leaves_forwarding_to_later_users() {
    let outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    fs::write("/proc/sys/net/ipv4/ip_forward", "0").unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        engine.apply(&desired()).await.unwrap();
        let guest = neighbour("later0", "203.0.113");
        engine.close().await.unwrap();
        assert!(reaches(&guest, "192.0.2.2"));
        assert!(!reaches(&outside, "203.0.113.2"), "stopping the agent made the host a router");
        let note = engine.remove_all().await.unwrap().unwrap().to_string();
        assert!(note.contains("later0") && note.contains("net.ipv4.ip_forward=0"), "{note}");
        assert!(reaches(&guest, "192.0.2.2"));
        assert_eq!(sh("nft list tables"), "");
    });
}

pub(crate) fn foreign_routing_rules_apply_and_remain() {
    let _outside = neighbour("up0", "192.0.2");
    let dir = tempfile::tempdir().unwrap();
    // Tailscale uses the first rule.
    sh("ip rule add pref 5270 lookup 52; ip route add 100.64.0.1 dev up0 table 52
        ip rule add pref 5200 lookup 53");
    let before = sh("ip rule");
    // The rules of version 0.1.
    sh(
        "ip rule add pref 5299 nop; ip rule add pref 5199 not fwmark 0x5a100000/0xfff00000 goto 5299",
    );
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        engine.apply(&with_peer()).await.unwrap();
        assert!(sh("ip route get 100.64.0.1").contains("table 52"));
        engine.remove_all().await.unwrap();
    });
    assert_eq!(sh("ip rule"), before);
}

pub(crate) fn network_shares_the_subnet_of_an_idle_docker_bridge() {
    let _outside = neighbour("up0", "192.0.2");
    sh("ip link add br-idle up type bridge; ip address add 10.1.0.1/24 dev br-idle
        iptables -t nat -A POSTROUTING -s 10.1.0.0/24 ! -o br-idle -j MASQUERADE");
    for kind in fixture::FIREWALLS {
        let dir = tempfile::tempdir().unwrap();
        fixture::block_on(async {
            let engine = fixture::engine(kind, dir.path()).await;
            engine.apply(&switching::desired()).await.unwrap();
            let client = switching::container(&engine, 2, &[1], false).await;
            let server = switching::container(&engine, 3, &[1], false).await;
            fixture::expect_reachable(&client, &["10.1.0.1", "10.1.0.3", "192.0.2.2"]).await;
            let [client, server] = [client, server].map(|namespace| {
                fixture::in_namespace(&namespace, || UdpSocket::bind("0.0.0.0:0")).unwrap()
            });
            for to in ["10.1.0.3", "10.1.0.8"] {
                client.send_to(b"", (to, server.local_addr().unwrap().port())).unwrap();
                assert_eq!(fixture::receive(&server).unwrap().1.ip().to_string(), "10.1.0.2");
            }
            engine.remove_all().await.unwrap();
        });
        assert!(sh("ip route get 10.1.0.3").contains("dev br-idle src 10.1.0.1"));
    }
}
