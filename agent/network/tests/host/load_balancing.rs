//! Tests load balancing with real connections to 500 services of five endpoints each. Every VIP and
//! published port must distribute connections evenly over the service's current endpoints, with
//! both firewall backends.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use shoal_network::{
    AttachRequest, Desired, Endpoint, Engine, FirewallKind, InterfaceSettings, PortMode, Protocol,
    PublishedPort, Service,
};

use crate::fixture::{self, FIREWALLS, namespace, network, run, run_in};

const SERVICES: u32 = 500;
const ENDPOINTS: u32 = 5;
/// Sampling stride: every nth service is tested.
const SAMPLE_STRIDE: usize = 25;
/// Number of connections to one service in the distribution check.
const CONNECTIONS: usize = 3000;
/// Allowed deviation from an even share of connections, in percent.
const TOLERANCE: usize = 2;
const PORT: u16 = 80;
const FIRST_PUBLISHED: u16 = 20_000;
const TIMEOUT: Duration = Duration::from_secs(3);
const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

fn address(number: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(network().gateway) + 1 + number)
}

fn endpoint(slot: u32, address: Ipv4Addr) -> Endpoint {
    Endpoint {
        task: format!("{address}"),
        slot: u64::from(slot) + 1,
        local: true,
        addresses: BTreeMap::from([("net".to_owned(), address)]),
        default_network: None,
        ..Default::default()
    }
}

/// Builds a service with a VIP, a published port and endpoints.
fn service(number: u32) -> Service {
    let first = number * (ENDPOINTS + 1);
    let port = PublishedPort {
        protocol: Protocol::Tcp,
        target: PORT,
        published: FIRST_PUBLISHED + u16::try_from(number).unwrap(),
        host_ip: None,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        span: Default::default(),
    };
    Service {
        id: format!("s{number}"),
        name: format!("service{number}"),
        short_name: format!("service{number}"),
        vips: BTreeMap::from([("net".to_owned(), address(first))]),
        ports: vec![port],
        endpoints: (0..ENDPOINTS).map(|slot| endpoint(slot, address(first + slot + 1))).collect(),
        ..Service::default()
    }
}

fn addresses(service: &Service) -> Vec<Ipv4Addr> {
    service.endpoints.iter().map(|endpoint| endpoint.addresses["net"]).collect()
}

/// Replies to each connection with the local address that accepted it.
fn serve() {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).unwrap();
    for stream in listener.incoming() {
        let mut stream = stream.unwrap();
        let own = stream.local_addr().unwrap().ip();
        // A write failure is detected on the client side.
        let _ = stream.write_all(own.to_string().as_bytes());
    }
}

/// Opens `count` sequential connections and counts the responses from each endpoint.
fn count_responses(to: SocketAddr, count: usize) -> BTreeMap<Ipv4Addr, usize> {
    let mut responses = BTreeMap::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect_timeout(&to, TIMEOUT).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        *responses.entry(response.parse().unwrap()).or_default() += 1;
    }
    responses
}

/// Target address, number of connections, and channel for the result.
type ProbeRequest = (SocketAddr, usize, Sender<BTreeMap<Ipv4Addr, usize>>);

/// Test clients on the node and on an external host.
struct Clients {
    outside: Sender<ProbeRequest>,
}

impl Clients {
    /// Starts the external client in a namespace connected by a veth pair.
    fn start() -> Self {
        let (outside, requests): (_, Receiver<ProbeRequest>) = channel();
        let namespace = namespace(move || {
            for (to, count, tx) in requests {
                tx.send(count_responses(to, count)).unwrap();
            }
        });
        let peer = namespace.to_str().unwrap();
        run("ip", &["link", "add", "up0", "type", "veth", "peer", "name", "up0", "netns", peer]);
        run("ip", &["address", "add", &format!("{NODE}/24"), "dev", "up0"]);
        run("ip", &["link", "set", "up0", "up"]);
        run_in(&namespace, "ip", &["address", "add", &format!("{CLIENT}/24"), "dev", "up0"]);
        run_in(&namespace, "ip", &["link", "set", "up0", "up"]);
        Self { outside }
    }

    fn by_published_port(&self, service: &Service, count: usize) -> BTreeMap<Ipv4Addr, usize> {
        let (tx, rx) = channel();
        let to = (NODE, service.ports[0].published).into();
        self.outside.send((to, count, tx)).unwrap();
        rx.recv().unwrap()
    }

    /// Connects to the service's VIP from the node itself.
    fn by_vip(&self, service: &Service, count: usize) -> BTreeMap<Ipv4Addr, usize> {
        count_responses((service.vips["net"], PORT).into(), count)
    }
}

/// Attaches one namespace that stands in for all tested endpoints and assigns it their addresses.
async fn attach_endpoints(engine: &Engine, namespace: &Path, own: &[Ipv4Addr]) {
    let settings = InterfaceSettings { is_router: true, ..InterfaceSettings::default() };
    let request = AttachRequest { network: network(), address: own[0], mtu: None, settings };
    engine.attach("all", namespace, &[request]).await.unwrap();
    let route = run("ip", &["-o", "route", "get", &own[0].to_string()]);
    let mut words = route.split_whitespace().skip_while(|word| *word != "dev");
    let device = words.nth(1).unwrap();
    for address in &own[1..] {
        let address = format!("{address}/32");
        run("ip", &["route", "add", &address, "dev", device, "scope", "link"]);
        run_in(namespace, "ip", &["address", "add", &address, "dev", "eth0"]);
    }
}

fn assert_balanced(what: &str, responses: &BTreeMap<Ipv4Addr, usize>, endpoints: &[Ipv4Addr]) {
    println!("{what}: {:?}", responses.values().collect::<Vec<_>>());
    assert!(responses.keys().eq(endpoints), "{what}: got {responses:?}, expected {endpoints:?}");
    let share = CONNECTIONS / endpoints.len();
    let is_balanced = |count: &usize| count.abs_diff(share) * 100 <= share * TOLERANCE;
    assert!(responses.values().all(is_balanced), "{what}: {responses:?}");
}

async fn check(kind: FirewallKind, clients: &Clients, containers: &Path) {
    let dir = tempfile::tempdir().unwrap();
    let engine = fixture::engine(kind, dir.path()).await;
    let mut desired = Desired {
        networks: vec![network()],
        services: Service::by_id((0..SERVICES).map(service)),
        ..Desired::default()
    };
    let begin = Instant::now();
    let report = engine.apply(&desired).await.unwrap();
    assert!(report.ports.is_empty(), "{report:?}");
    println!("{kind}: {SERVICES} services after {:.2} s", begin.elapsed().as_secs_f64());
    let sample: Vec<String> = desired.services.keys().step_by(SAMPLE_STRIDE).cloned().collect();
    // An extra address that no service uses yet.
    let spare = address(SERVICES * (ENDPOINTS + 1));
    let sampled = sample.iter().flat_map(|id| addresses(&desired.services[id]));
    let sampled: Vec<Ipv4Addr> = sampled.chain([spare]).collect();
    attach_endpoints(&engine, containers, &sampled).await;

    for id in &sample {
        let service = &desired.services[id];
        let twice: BTreeMap<Ipv4Addr, usize> =
            addresses(service).into_iter().map(|address| (address, 2)).collect();
        let count = addresses(service).len() * 2;
        assert_eq!(clients.by_vip(service, count), twice, "{kind}: {}", service.name);
        assert_eq!(clients.by_published_port(service, count), twice, "{kind}: {}", service.name);
    }

    // With a shared counter, a client that takes turns would reach one endpoint of each service.
    let turns = sample[..ENDPOINTS as usize].iter().cycle().take(ENDPOINTS.pow(2) as usize);
    let reached: BTreeMap<Ipv4Addr, usize> =
        turns.flat_map(|id| clients.by_vip(&desired.services[id], 1)).collect();
    assert_eq!(reached.len(), ENDPOINTS.pow(2) as usize, "{kind}: {reached:?}");

    let service = &desired.services[&sample[sample.len() / 2]];
    let by_address = clients.by_vip(service, CONNECTIONS);
    assert_balanced(&format!("{kind}, by VIP"), &by_address, &addresses(service));
    let by_port = clients.by_published_port(service, CONNECTIONS);
    assert_balanced(&format!("{kind}, by published port"), &by_port, &addresses(service));

    // Replace one endpoint.
    let last = sample.last().unwrap();
    desired.service_mut(last).unwrap().endpoints[0] = endpoint(0, spare);
    let begin = Instant::now();
    engine.apply(&desired).await.unwrap();
    println!("{kind}: endpoint updated in {:.1} ms", begin.elapsed().as_secs_f64() * 1000.0);
    let service = &desired.services[last];
    let mut expected = addresses(service);
    expected.sort_unstable();
    let count = expected.len();
    for responses in [clients.by_vip(service, count), clients.by_published_port(service, count)] {
        assert!(responses.keys().eq(&expected), "{kind}: got {responses:?}, expected {expected:?}");
    }
    engine.remove_all().await.unwrap();
}

pub(crate) fn services_balance_evenly_across_endpoints() {
    let clients = Clients::start();
    let containers = namespace(serve);
    for kind in FIREWALLS {
        fixture::block_on(check(kind, &clients, &containers));
    }
}
