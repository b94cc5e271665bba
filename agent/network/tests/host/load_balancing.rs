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
const SAMPLE: usize = 25;
/// Number of connections to one service in the distribution check.
const MANY: usize = 3000;
/// Allowed deviation from an even share of connections, in percent.
const TOLERANCE: usize = 2;
const PORT: u16 = 80;
const FIRST_PUBLISHED: u16 = 20_000;
const PATIENCE: Duration = Duration::from_secs(3);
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
        way_out: None,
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
fn ask(to: SocketAddr, count: usize) -> BTreeMap<Ipv4Addr, usize> {
    let mut answers = BTreeMap::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect_timeout(&to, PATIENCE).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        *answers.entry(answer.parse().unwrap()).or_default() += 1;
    }
    answers
}

/// Target address, number of connections, and channel for the result.
type Question = (SocketAddr, usize, Sender<BTreeMap<Ipv4Addr, usize>>);

/// Test clients on the node and on an external host.
struct Clients {
    outside: Sender<Question>,
}

impl Clients {
    /// Starts the external client in a namespace connected by a veth pair.
    fn start() -> Self {
        let (outside, questions): (_, Receiver<Question>) = channel();
        let namespace = namespace(move || {
            for (to, count, tell) in questions {
                tell.send(ask(to, count)).unwrap();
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
        let (tell, told) = channel();
        let to = (NODE, service.ports[0].published).into();
        self.outside.send((to, count, tell)).unwrap();
        told.recv().unwrap()
    }

    /// Connects to the service's VIP from the node itself.
    fn by_address(&self, service: &Service, count: usize) -> BTreeMap<Ipv4Addr, usize> {
        ask((service.vips["net"], PORT).into(), count)
    }
}

/// Attaches one namespace that stands in for all tested endpoints and assigns it their addresses.
async fn place(engine: &Engine, namespace: &Path, own: &[Ipv4Addr]) {
    let settings = InterfaceSettings { is_router: true, ..InterfaceSettings::default() };
    let request = AttachRequest { network: network(), address: own[0], mtu: None, settings };
    engine.attach("all", namespace, &[request]).await.unwrap();
    let way = run("ip", &["-o", "route", "get", &own[0].to_string()]);
    let mut words = way.split_whitespace().skip_while(|word| *word != "dev");
    let device = words.nth(1).unwrap();
    for address in &own[1..] {
        let address = format!("{address}/32");
        run("ip", &["route", "add", &address, "dev", device, "scope", "link"]);
        run_in(namespace, "ip", &["address", "add", &address, "dev", "eth0"]);
    }
}

fn assert_alike(what: &str, answers: &BTreeMap<Ipv4Addr, usize>, endpoints: &[Ipv4Addr]) {
    println!("{what}: {:?}", answers.values().collect::<Vec<_>>());
    assert!(answers.keys().eq(endpoints), "{what}: got {answers:?}, expected {endpoints:?}");
    let part = MANY / endpoints.len();
    let is_alike = |count: &usize| count.abs_diff(part) * 100 <= part * TOLERANCE;
    assert!(answers.values().all(is_alike), "{what}: {answers:?}");
}

async fn check(kind: FirewallKind, clients: &Clients, containers: &Path) {
    let dir = tempfile::tempdir().unwrap();
    let engine = fixture::engine(kind, dir.path()).await;
    let mut desired = Desired {
        networks: vec![network()],
        services: (0..SERVICES).map(service).collect(),
        ..Desired::default()
    };
    let begin = Instant::now();
    let report = engine.apply(&desired).await.unwrap();
    assert!(report.ports.is_empty(), "{report:?}");
    println!("{kind}: {SERVICES} services after {:.2} s", begin.elapsed().as_secs_f64());
    let sample: Vec<usize> = (0..desired.services.len()).step_by(SAMPLE).collect();
    // An extra address that no service uses yet.
    let spare = address(SERVICES * (ENDPOINTS + 1));
    let asked = sample.iter().flat_map(|number| addresses(&desired.services[*number]));
    let asked: Vec<Ipv4Addr> = asked.chain([spare]).collect();
    place(&engine, containers, &asked).await;

    for number in &sample {
        let service = &desired.services[*number];
        let twice: BTreeMap<Ipv4Addr, usize> =
            addresses(service).into_iter().map(|address| (address, 2)).collect();
        let count = addresses(service).len() * 2;
        assert_eq!(clients.by_address(service, count), twice, "{kind}: {}", service.name);
        assert_eq!(clients.by_published_port(service, count), twice, "{kind}: {}", service.name);
    }

    let service = &desired.services[sample[sample.len() / 2]];
    let by_address = clients.by_address(service, MANY);
    assert_alike(&format!("{kind}, by VIP"), &by_address, &addresses(service));
    let by_port = clients.by_published_port(service, MANY);
    assert_alike(&format!("{kind}, by published port"), &by_port, &addresses(service));

    // Replace one endpoint.
    let last = *sample.last().unwrap();
    desired.services[last].endpoints[0] = endpoint(0, spare);
    let begin = Instant::now();
    engine.apply(&desired).await.unwrap();
    println!("{kind}: endpoint updated in {:.1} ms", begin.elapsed().as_secs_f64() * 1000.0);
    let service = &desired.services[last];
    let mut expected = addresses(service);
    expected.sort_unstable();
    let count = expected.len();
    for answers in [clients.by_address(service, count), clients.by_published_port(service, count)] {
        assert!(answers.keys().eq(&expected), "{kind}: got {answers:?}, expected {expected:?}");
    }
    engine.remove_all().await.unwrap();
}

pub(crate) fn services_lead_to_their_endpoints_alike() {
    let clients = Clients::start();
    let containers = namespace(serve);
    for kind in FIREWALLS {
        fixture::block_on(check(kind, &clients, &containers));
    }
}
