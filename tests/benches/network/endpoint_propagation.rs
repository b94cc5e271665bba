//! Measures the time from a task's first successful health check until all three nodes route
//! clients to it.
//!
//! The start time is the mtime of a directory that the health check creates. The interval therefore
//! includes the check's exit, the status report to the managers, distribution to all nodes and the
//! firewall update. It ends when an external client first reaches the new task through the
//! published port of the slowest node.
//!
//! The service already has a task on the same node, so every second connection goes to the new
//! task. Each node is polled every 2 ms. The result is thus overestimated by up to 5 ms, plus one
//! kernel tick if file timestamps are coarse.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use shoal_tests::bench_stats::{Report, wait};

use crate::http::{self, Server};
use crate::namespace::Namespace;
use crate::shoal::{SERVICE, SERVICE_PORT, Shoal, TARGET, healthy_mark, mark_healthy};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const DEADLINE: Duration = Duration::from_secs(30);

/// The service's tasks and the HTTP server in each task.
pub(crate) struct Tasks<'a> {
    shoal: &'a Shoal,
    servers: BTreeMap<String, Server>,
    number: u32,
}

impl<'a> Tasks<'a> {
    /// Creates the service and waits until every node routes to its first task.
    pub(crate) fn start(shoal: &'a Shoal) -> Self {
        shoal.create_service();
        let mut tasks = Self { shoal, servers: BTreeMap::new(), number: 0 };
        tasks.admit_next();
        tasks
    }

    /// Waits for a new container and starts a server with the next number in it. Returns the
    /// container's PID.
    fn start_next_server(&mut self) -> u64 {
        let mut found = None;
        wait("a new container is running", || {
            let all = self.shoal.service_containers().into_iter();
            let mut new = all.filter(|id| !self.servers.contains_key(id));
            found = new.next().and_then(|id| Some((self.shoal.service_pid(&id)?, id)));
            found.is_some()
        });
        let (pid, id) = found.unwrap();
        self.number += 1;
        let server = Server::start(&Namespace::of_process(pid), TARGET, self.number);
        self.servers.insert(id, server);
        pid
    }

    fn ports(&self) -> Vec<SocketAddr> {
        let nodes = self.shoal.nodes().into_iter();
        nodes.map(|address| SocketAddr::from((address, SERVICE_PORT))).collect()
    }

    /// Marks the next task healthy and returns the time until every node routes to it.
    fn admit_next(&mut self) -> Duration {
        let pid = self.start_next_server();
        let (client, number) = (self.shoal.client(), self.number);
        let watch = |port| client.spawn(move || wait_for_response(port, number));
        let nodes: Vec<_> = self.ports().into_iter().map(watch).collect();
        mark_healthy(pid);
        let last = nodes.into_iter().map(|node| node.join().unwrap()).max().unwrap();
        let healthy = fs::metadata(healthy_mark(pid)).unwrap().modified().unwrap();
        last.duration_since(healthy).unwrap_or_default()
    }

    fn add_one(&mut self) -> Duration {
        self.scale(2, &["-d"]);
        self.admit_next()
    }

    fn remove_one(&mut self) {
        self.scale(1, &[]);
        let mut left = self.shoal.service_containers();
        wait("one container is left", || {
            left = self.shoal.service_containers();
            left.len() == 1
        });
        self.servers.retain(|id, _| left.contains(id));
    }

    fn scale(&self, replicas: usize, flags: &[&str]) {
        let target = format!("{SERVICE}={replicas}");
        self.shoal.manager().must(&[&["service", "scale"], flags, &[&target]].concat());
    }
}

/// Polls `port` until server `number` responds, and returns the time of that response.
fn wait_for_response(port: SocketAddr, number: u32) -> SystemTime {
    let begin = Instant::now();
    loop {
        let sent_at = Instant::now();
        // Requests fail until the first task is up.
        if http::get(port).is_ok_and(|found| found == number) {
            return SystemTime::now();
        }
        assert!(begin.elapsed() < DEADLINE, "{port} never routed to the new task");
        sleep(POLL_INTERVAL.saturating_sub(sent_at.elapsed()));
    }
}

pub(crate) fn measure(report: &mut Report, tasks: &mut Tasks<'_>) {
    let mut times = Vec::new();
    for _ in 0..report.runs {
        times.push(tasks.add_one().as_secs_f64() * 1000.0);
        tasks.remove_one();
    }
    report.add("task healthy to load-balanced on all three nodes, ms", times, None, "<= 50");
}
