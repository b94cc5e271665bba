//! What clients notice while their node's agent is stopped, killed or upgraded, and started anew: an application in a
//! container, which looks a service of another node up and connects to it anew for each request; one on the node, which
//! does so by loopback; and the longest time between two answered queries of a client that asks every five milliseconds
//! and waits 100 ms for each answer.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use shoal_tests::bench_stats::{Report, written_kilobytes};

use crate::dns::{Asker, resolve};
use crate::http::{self, Server};
use crate::namespace::Namespace;
use crate::shoal::{SERVICE, SERVICE_PORT, Shoal, TARGET, place, resolver};

/// What comes late after the start is measured too.
const AFTER: Duration = Duration::from_secs(1);
const EVERY: Duration = Duration::from_millis(5);

/// Asks all the time; counts what is lost.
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
                let answer = find(all as u16).and_then(http::get);
                lost += usize::from(answer.is_err());
                sleep(EVERY);
            }
            (all, lost)
        });
        Self { stop, thread }
    }

    fn lost(self) -> f64 {
        self.stop.store(true, Ordering::Relaxed);
        let (all, lost) = self.thread.join().unwrap();
        // On a busy machine there are fewer than it could make.
        assert!(all > 10, "only {all} requests");
        lost as f64
    }
}

/// The service is there.
pub(crate) fn measure(report: &mut Report, shoal: &mut Shoal) {
    let asks = place(&shoal.cluster.workers[0], "c").namespace;
    let node = Namespace::of_host(&shoal.cluster.workers[0].host);
    let server = resolver(&shoal.cluster.workers[0], "c");
    let containers = shoal.service_containers().into_iter();
    let pids = containers.filter_map(|id| shoal.service_pid(&id));
    let _servers: Vec<Server> =
        pids.map(|pid| Server::start(&Namespace::of_process(pid), TARGET, 1)).collect();
    for deed in ["stopped", "killed", "upgraded"] {
        let (mut gaps, mut by_name, mut by_loopback) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..report.runs {
            let asker = Asker::start(&asks, server, SERVICE);
            let unknown = || io::Error::other("the name is not known");
            let named = Application::start(&asks, move |id| {
                Ok((resolve(server, id, SERVICE)?.ok_or_else(unknown)?, TARGET).into())
            });
            let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, SERVICE_PORT));
            let near = Application::start(&node, move |_| Ok(loopback));
            let agent = &mut shoal.cluster.workers[0];
            if deed == "upgraded" {
                agent.upgrade();
            }
            agent.end(if deed == "killed" { "-9" } else { "-TERM" });
            agent.restart_worker();
            sleep(AFTER);
            gaps.push(asker.longest().as_secs_f64() * 1000.0);
            by_name.push(named.lost());
            by_loopback.push(near.lost());
        }
        let mut add = |what: &str, figures, target| {
            report.add(&format!("agent {deed} and started: {what}"), figures, None, target);
        };
        add("requests by name that are lost", by_name, "0");
        add("requests by loopback that are lost", by_loopback, "0");
        add("DNS, longest without an answer, ms", gaps, "< 100");
    }
    let memory = written_kilobytes(&shoal.cluster.workers[0].proxies()) / 1024.0;
    report.add("the proxy's own memory, MB", vec![memory], None, "<= 5");
}
