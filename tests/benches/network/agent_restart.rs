//! Measures disruption while a node's agent is stopped, killed or upgraded and then restarted:
//!
//! - Failed requests from a container that resolves and connects to a remote service each time.
//! - Failed requests from the node to that service over loopback.
//! - The longest gap between DNS responses, querying every 5 ms with a 100 ms timeout.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use shoal_tests::bench_stats::{Report, anonymous_kilobytes};

use crate::dns::{Prober, resolve};
use crate::http::{self, Server};
use crate::namespace::Namespace;
use crate::shoal::{SERVICE, SERVICE_PORT, Shoal, TARGET, endpoint, resolver};

/// Time to keep measuring after the restart, to catch delayed effects.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);

/// A client that sends requests continuously and counts failures.
struct Application {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<(usize, usize)>,
}

impl Application {
    fn start(
        from: &Namespace,
        find: impl Fn(u16) -> io::Result<SocketAddr> + Send + 'static,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&stop);
        let thread = from.spawn(move || {
            let (mut all, mut lost) = (0, 0);
            while !until.load(Ordering::Relaxed) {
                all += 1;
                let response = find(all as u16).and_then(http::get);
                lost += usize::from(response.is_err());
                sleep(REQUEST_INTERVAL);
            }
            (all, lost)
        });
        Self { stop, thread }
    }

    fn lost(self) -> f64 {
        self.stop.store(true, Ordering::Relaxed);
        let (all, lost) = self.thread.join().unwrap();
        // The threshold is low because a busy machine sends fewer requests.
        assert!(all > 10, "only {all} requests");
        lost as f64
    }
}

/// Runs the restart benchmarks. The service must already exist.
pub(crate) fn measure(report: &mut Report, shoal: &mut Shoal) {
    let client = endpoint(&shoal.cluster.workers[0], "c").namespace;
    let node = Namespace::of_host(&shoal.cluster.workers[0].host);
    let server = resolver(&shoal.cluster.workers[0], "c");
    let containers = shoal.service_containers().into_iter();
    let pids = containers.filter_map(|id| shoal.service_pid(&id));
    let _servers: Vec<Server> =
        pids.map(|pid| Server::start(&Namespace::of_process(pid), TARGET, 1)).collect();
    for action in ["stopped", "killed", "upgraded"] {
        let (mut gaps, mut by_name, mut by_loopback) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..report.runs {
            let prober = Prober::start(&client, server, SERVICE);
            let unknown = || io::Error::other("cannot resolve the service name");
            let named = Application::start(&client, move |id| {
                Ok((resolve(server, id, SERVICE)?.ok_or_else(unknown)?, TARGET).into())
            });
            let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, SERVICE_PORT));
            let local = Application::start(&node, move |_| Ok(loopback));
            let agent = &mut shoal.cluster.workers[0];
            if action == "upgraded" {
                agent.upgrade();
            }
            agent.kill(if action == "killed" { "-9" } else { "-TERM" });
            agent.restart_worker();
            sleep(SETTLE_TIME);
            gaps.push(prober.longest_gap().as_secs_f64() * 1000.0);
            by_name.push(named.lost());
            by_loopback.push(local.lost());
        }
        let mut add = |what: &str, figures, target| {
            report.add(&format!("agent {action} and restarted: {what}"), figures, None, target);
        };
        add("failed requests by name", by_name, "0");
        add("failed requests via loopback", by_loopback, "0");
        add("longest DNS outage, ms", gaps, "< 100");
    }
    let memory = anonymous_kilobytes(&shoal.cluster.workers[0].proxies()) / 1024.0;
    report.add("proxy private memory, MB", vec![memory], None, "<= 5");
}
