//! Benchmarks attaching a container to a network. The baseline is the minimal setup (veth pair,
//! address, routes, both ends up) using the same netlink library. The two alternate on fresh
//! namespaces, whose creation is timed separately. Runs in its own network namespace and requires
//! root.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[path = "../../../tests/src/bench_results.rs"]
#[allow(dead_code, unreachable_pub)] // Shared by all benchmarks.
mod bench_results;

use std::collections::BTreeMap;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, setns, unshare};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth};
use rtnetlink::packet_route::route::RouteScope;
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};
use shoal_network::{
    AttachRequest, Attachment, Container, Desired, Engine, EngineConfig, InterfaceSettings, Network,
};

use crate::bench_results::Figure;

/// Number of iterations. All namespaces are kept until the end, because the kernel's asynchronous
/// teardown would distort later measurements.
const RUNS: u32 = 100;
const TARGET_MS: f64 = 3.0;

const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 1);
const BARE_GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 65, 0, 1);

/// Returns the container address with index `number` after `gateway`.
fn address(gateway: Ipv4Addr, number: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(gateway) + 1 + number)
}

fn network() -> Network {
    Network {
        id: "net".to_owned(),
        name: "net".to_owned(),
        subnet: Ipv4Net::new(Ipv4Addr::new(10, 64, 0, 0), 16).unwrap(),
        gateway: GATEWAY,
        subnet6: None,
        pairs: Default::default(),
        policy: Default::default(),
        internal: false,
        lan: None,
    }
}

/// Creates an empty network namespace.
fn new_namespace() -> File {
    let create = || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        File::open("/proc/thread-self/ns/net").unwrap()
    };
    std::thread::spawn(create).join().unwrap()
}

fn connect() -> Handle {
    let (connection, handle, _) = rtnetlink::new_connection().unwrap();
    tokio::spawn(connection);
    handle
}

async fn bare(netlink: &Handle, namespace: &File, number: u32) {
    let outer = format!("bare{number}");
    let own = address(BARE_GATEWAY, number);
    let inner = LinkMessageBuilder::<LinkUnspec>::new()
        .name("eth0".to_owned())
        .setns_by_fd(namespace.as_raw_fd());
    let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
        .name(outer.clone())
        .set_info_data(InfoData::Veth(InfoVeth::Peer(inner.build())))
        .up()
        .build();
    netlink.link().add(pair).execute().await.unwrap();
    let index = if_nametoindex(outer.as_str()).unwrap();
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(own, 32)
        .output_interface(index)
        .scope(RouteScope::Link)
        .build();
    netlink.route().add(route).execute().await.unwrap();
    let namespace = namespace.try_clone().unwrap();
    let (done, outcome) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(configure_namespace(own));
        done.send(()).unwrap();
    });
    outcome.await.unwrap();
}

async fn configure_namespace(own: Ipv4Addr) {
    let netlink = connect();
    let index = if_nametoindex("eth0").unwrap();
    netlink.address().add(index, own.into(), 16).execute().await.unwrap();
    for index in [if_nametoindex("lo").unwrap(), index] {
        let up = LinkUnspec::new_with_index(index).up().build();
        netlink.link().set(up).execute().await.unwrap();
    }
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .gateway(BARE_GATEWAY)
        .output_interface(index)
        .build();
    netlink.route().add(route).execute().await.unwrap();
}

/// Returns the median and the 99th percentile in milliseconds.
fn percentiles(mut times: Vec<Duration>) -> (f64, f64) {
    times.sort();
    let at = |index: usize| times[index].as_secs_f64() * 1000.0;
    (at(times.len() / 2), at(times.len() * 99 / 100))
}

async fn measure() {
    let dir = tempfile::Builder::new().prefix("shoal-bench-attach-").tempdir().unwrap();
    let config = EngineConfig {
        instance: "bench".to_owned(),
        key_file: dir.path().join("key"),
        kept_ports_file: None,
        state_dir: dir.path().to_owned(),
        resolv_conf: "/etc/resolv.conf".into(),
        program: "/proc/self/exe".into(),
        firewall: None,
        allow_forwarding: false,
        load_classifier: shoal_runtime::load_classifier,
    };
    let engine = Engine::open(config).await.unwrap();
    let container = |number: u32| Container {
        id: format!("container{number}"),
        names: Vec::new(),
        service: String::new(),
        stack: None,
        dns: Vec::new(),
        links: Default::default(),
        attachments: vec![Attachment {
            network: "net".to_owned(),
            address: address(GATEWAY, number),
            aliases: Vec::new(),
        }],
    };
    // Start from a node that already has containers.
    let desired = Desired {
        networks: vec![network()],
        containers: (0..RUNS).map(container).collect(),
        ..Desired::default()
    };
    engine.apply(&desired).await.unwrap();
    let netlink = connect();
    let mut namespaces = Vec::new();
    let mut times: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    for number in 0..RUNS {
        let begin = Instant::now();
        let namespace = new_namespace();
        let create_time = begin.elapsed();
        let path = format!("/proc/self/fd/{}", namespace.as_raw_fd());
        let request = AttachRequest {
            network: network(),
            address: address(GATEWAY, number),
            mtu: None,
            settings: InterfaceSettings::default(),
        };
        let begin = Instant::now();
        let id = format!("container{number}");
        engine.attach(&id, path.as_ref(), &[request]).await.unwrap();
        let attached = begin.elapsed();
        namespaces.push(namespace);

        let namespace = new_namespace();
        let begin = Instant::now();
        bare(&netlink, &namespace, number).await;
        let bare_time = begin.elapsed();
        namespaces.push(namespace);

        for (name, time) in [("namespace", create_time), ("attach", attached), ("bare", bare_time)]
        {
            times.entry(name).or_default().push(time);
        }
    }
    println!("{:>12} {:>12} {:>12}", "", "median, ms", "p99, ms");
    let mut medians = BTreeMap::new();
    for (name, times) in times {
        let (median, p99) = percentiles(times);
        println!("{name:>12} {median:>12.2} {p99:>12.2}");
        medians.insert(name, median);
    }
    Figure::lower("", "attach a container to a network", "ms")
        .shoal(&[medians["attach"]])
        .peer("bare veth", &[medians["bare"]])
        .record();
    let ratio = medians["attach"] / medians["bare"];
    println!("attach vs. bare: {ratio:.2} x; target: <= {TARGET_MS} ms");
    engine.remove_all().await.unwrap();
}

fn main() {
    shoal_network::run_if_proxy(|_| Ok(()));
    // Unshare before spawning threads so that they all inherit the namespace.
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(measure());
}
