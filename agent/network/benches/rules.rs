//! Benchmarks firewall rule updates for different numbers of services: the initial apply, removing
//! an endpoint and adding an endpoint. Runs in its own network namespace and requires root.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[path = "../../../tests/src/bench_results.rs"]
#[allow(dead_code, unreachable_pub)] // Shared by all benchmarks.
mod bench_results;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, unshare};
use shoal_network::{
    Desired, Endpoint, Engine, EngineConfig, Network, PortMode, Protocol, PublishedPort, Service,
};

use crate::bench_results::Figure;

const SIZES: [u32; 5] = [10, 100, 1_000, 3_000, 10_000];
const ENDPOINTS: u32 = 5;
const RUNS: usize = 101;

fn address(number: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 64, 0, 0)) + 2 + number)
}

fn service(number: u32) -> Service {
    let endpoint = |slot: u32| Endpoint {
        task: format!("task{number}x{slot}"),
        slot: u64::from(slot) + 1,
        local: slot == 0,
        addresses: BTreeMap::from([(
            "net".to_owned(),
            address(number * (ENDPOINTS + 1) + slot + 1),
        )]),
        default_network: None,
        ..Default::default()
    };
    let port = PublishedPort {
        protocol: Protocol::Sctp,
        target: 80,
        published: u16::try_from(20_000 + number).unwrap_or(0),
        host_ip: None,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        span: Default::default(),
    };
    Service {
        id: format!("s{number}"),
        name: format!("service{number}"),
        short_name: format!("service{number}"),
        vips: BTreeMap::from([("net".to_owned(), address(number * (ENDPOINTS + 1)))]),
        // Every tenth service publishes a port.
        ports: if number.is_multiple_of(10) { vec![port] } else { Vec::new() },
        endpoints: (0..ENDPOINTS).map(endpoint).collect(),
        ..Service::default()
    }
}

fn desired(services: u32) -> Desired {
    Desired {
        networks: vec![Network {
            id: "net".to_owned(),
            name: "net".to_owned(),
            subnet: Ipv4Net::new(Ipv4Addr::new(10, 64, 0, 0), 10).unwrap(),
            gateway: Ipv4Addr::new(10, 64, 0, 1),
            subnet6: None,
            pairs: Default::default(),
            policy: Default::default(),
            internal: false,
            lan: None,
        }],
        services: Service::by_id((0..services).map(service)),
        ..Desired::default()
    }
}

fn median(mut times: Vec<Duration>) -> f64 {
    times.sort();
    times[times.len() / 2].as_secs_f64() * 1000.0
}

async fn timed(engine: &Engine, state: &Desired) -> Duration {
    let begin = Instant::now();
    engine.apply(state).await.unwrap();
    begin.elapsed()
}

async fn measure() {
    println!("{:>8} {:>12} {:>12} {:>12}", "services", "initial, ms", "remove, ms", "add, ms");
    for size in SIZES {
        let dir = tempfile::tempdir().unwrap();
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
        let all = desired(size);
        let first = timed(&engine, &all).await;
        let (mut removals, mut additions) = (Vec::new(), Vec::new());
        for run in 0..RUNS {
            let mut reduced = all.clone();
            let number = (run * 7919) % reduced.services.len();
            reduced.service_mut(&format!("s{number}")).unwrap().endpoints.pop();
            removals.push(timed(&engine, &reduced).await);
            additions.push(timed(&engine, &all).await);
        }
        let (first, remove, add) =
            (first.as_secs_f64() * 1000.0, median(removals), median(additions));
        println!("{size:>8} {first:>12.1} {remove:>12.2} {add:>12.2}");
        for (step, time) in
            [("load all rules", first), ("remove a task", remove), ("add a task", add)]
        {
            Figure::lower("", &format!("firewall with {size} services: {step}"), "ms")
                .shoal(&[time])
                .record();
        }
        engine.remove_all().await.unwrap();
    }
}

fn main() {
    shoal_network::run_if_proxy(|_| Ok(()));
    // Unshare before spawning threads so that they all inherit the namespace.
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(measure());
}
