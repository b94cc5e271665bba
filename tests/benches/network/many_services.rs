//! Measures the time from scaling a service up to its first response, beside few and beside many
//! published services that have no tasks.

use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::{Report, wait};
use shoal_tests::{Host, TestCluster};

use crate::namespace::Namespace;

const SIZES: [u16; 2] = [10, 1000];
const SERVICES_PER_STACK: usize = 100;
/// Port of the service that is scaled. The other services publish the following ports.
const PORT: u16 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const DEADLINE: Duration = Duration::from_secs(30);
const SETTLE_TIME: Duration = Duration::from_millis(300);

pub(crate) fn measure(report: &mut Report) {
    let mut setups = SIZES.map(|size| (size, Setup::start(size), Vec::new()));
    for _ in 0..report.runs * 4 {
        for (_, setup, times) in &mut setups {
            times.push(setup.scale_up_and_down().as_secs_f64() * 1000.0);
        }
    }
    for (size, _, times) in setups {
        let name = format!("scale up to first response beside {size} published services, ms");
        report.add(&name, times, None, "");
    }
}

/// One node, and a client on its switch.
struct Setup {
    client: Host,
    cluster: TestCluster,
}

impl Setup {
    fn start(other_services: u16) -> Self {
        let cluster = TestCluster::start(1, 0);
        let manager = &cluster.managers[0];
        let ports: Vec<u16> = (PORT..=PORT + other_services).collect();
        for (number, ports) in ports.chunks(SERVICES_PER_STACK).enumerate() {
            let mut text = "services:\n".to_owned();
            for port in ports {
                writeln!(
                    text,
                    "  web{port}: {{image: busybox, command: httpd -f, ports: ['{port}:80'], \
                     stop_grace_period: 0s, deploy: {{replicas: 0}}}}"
                )
                .unwrap();
            }
            let file = manager.file("app.yml", &text);
            manager.must(&["stack", "deploy", "--detach", "-f", &file, &format!("app{number}")]);
        }
        let setup = Self { client: cluster.switch.host(9), cluster };
        // The first start also waits for the deploys.
        setup.scale_up_and_down();
        setup
    }

    fn scale_up_and_down(&self) -> Duration {
        let manager = &self.cluster.managers[0];
        let scale =
            |to: u8| manager.must(&["service", "scale", "-d", &format!("app0_web{PORT}={to}")]);
        let address = SocketAddr::new(manager.host.address().parse().unwrap(), PORT);
        let started = Instant::now();
        let response = Namespace::of_host(&self.client).spawn(move || {
            while request(address).is_err() {
                assert!(started.elapsed() < DEADLINE, "{address} never responded");
                sleep(POLL_INTERVAL);
            }
            started.elapsed()
        });
        scale(1);
        let elapsed = response.join().unwrap();
        scale(0);
        wait("the container is removed", || manager.must(&["ps", "-q"]).is_empty());
        // Keep the remaining cleanup out of the next measurement.
        sleep(SETTLE_TIME);
        elapsed
    }
}

/// Waits for the first byte of a response. Does not wait for a dropped SYN to be retransmitted.
fn request(address: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, POLL_INTERVAL * 5)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_exact(&mut [0])
}
