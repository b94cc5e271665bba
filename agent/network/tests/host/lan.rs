//! Tests macvlan and ipvlan networks.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use shoal_network::{AttachRequest, Desired, Engine, FirewallKind, InterfaceSettings, Network};
use shoal_proto::net::lan::{Lan, Mode, Switching};

use crate::fixture::{self, expect_reachable, idle, reaches, shell};

const OWN: [&str; 2] = ["192.0.2.5", "2001:db8::5"];
/// Addresses behind the LAN's router.
const REMOTE: [&str; 2] = ["203.0.113.5", "2001:db8:5::5"];

fn network(parent: &str, mode: Mode) -> Network {
    Network {
        subnet: "192.0.2.0/24".parse().unwrap(),
        gateway: Ipv4Addr::new(192, 0, 2, 2),
        subnet6: "2001:db8::/64".parse().ok(),
        lan: Some(Lan { parent: parent.to_owned(), mode, switching: Switching::Bridge }),
        ..fixture::network()
    }
}

async fn attach(engine: &Engine, id: &str, namespace: &Path, network: &Network, host: u8) {
    let (address, settings) = (Ipv4Addr::new(192, 0, 2, host), InterfaceSettings::default());
    let request = AttachRequest { network: network.clone(), address, mtu: None, settings };
    engine.attach(id, namespace, &[request]).await.unwrap();
}

/// Checks connectivity in both directions, and that an address can move to another container.
fn check(router: &Path, network: &Network) {
    let dir = tempfile::tempdir().unwrap();
    fixture::block_on(async {
        let engine = fixture::engine(FirewallKind::Nftables, dir.path()).await;
        engine
            .apply(&Desired { networks: vec![network.clone()], ..Desired::default() })
            .await
            .unwrap();
        let neighbor = idle();
        attach(&engine, "neighbor", &neighbor, network, 6).await;
        assert!(reaches(&neighbor, "169.254.112.2"));
        for id in ["old", "new"] {
            let container = idle();
            attach(&engine, id, &container, network, 5).await;
            expect_reachable(router, &OWN).await;
            expect_reachable(&container, &[REMOTE[0], REMOTE[1], "192.0.2.6", "169.254.112.1"])
                .await;
            assert!(!reaches(&container, "169.254.112.2"), "the DNS network connects containers");
            engine.detach(id).await.unwrap();
            shell(&container, "! ip link show eth0");
        }
        engine.attach("neighbor", &neighbor, &[]).await.unwrap();
        shell(&neighbor, "! ip link show eth0");
        engine.remove_all().await.unwrap();
    });
}

fn add_router_addresses(router: &Path, device: &str) {
    for address in ["192.0.2.2/24", "2001:db8::2/64", REMOTE[0], REMOTE[1]] {
        shell(router, &format!("ip address replace {address} dev {device} nodad"));
    }
}

pub(crate) fn macvlan_attaches_containers_to_lan() {
    let router = fixture::neighbour("eth0", "192.0.2");
    add_router_addresses(&router, "up0");
    check(&router, &network("eth0", Mode::Macvlan));
}

/// Needs the modules ipvlan and 8021q. `scripts/vm.sh network lan::` provides them.
pub(crate) fn ipvlan_attaches_containers_to_vlan() {
    let router = fixture::neighbour("eth0", "198.51.100");
    let probe = "for kind in ipvlan 'vlan id 9'; do ip link add name probe link eth0 type $kind; ip link del probe; done";
    if !Command::new("bash").args(["-ec", probe]).output().unwrap().status.success() {
        assert!(std::env::var_os("SHOAL_REQUIRE_IPVLAN").is_none(), "ipvlan or 8021q is missing");
        return shoal_prereq::skip("the kernel lacks ipvlan or 8021q");
    }
    shell(&router, "ip link add name tagged up link up0 type vlan id 7");
    add_router_addresses(&router, "tagged");
    check(&router, &network("eth0.7", Mode::IpvlanL2));

    // In layer 3 mode, the host and the router need routes to each other.
    let host = Path::new("/proc/thread-self/ns/net");
    shell(&router, "ip link del tagged; ip address add fd00::2/64 dev up0 nodad");
    shell(
        &router,
        &format!("ip address add {} dev up0; ip address add {} dev up0", REMOTE[0], REMOTE[1]),
    );
    shell(&router, "ip route add default via fd00::1");
    shell(host, "ip address add fd00::1/64 dev eth0 nodad");
    shell(host, "ip route add default via 198.51.100.2; ip route add default via fd00::2");
    check(&router, &network("eth0", Mode::IpvlanL3));
}
