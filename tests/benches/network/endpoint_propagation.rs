//! From a task's first good health check to the moment when the last of three nodes has sent a client to it.
//!
//! It begins when the check's own command makes a folder in the container, by that folder's time; the
//! check's exit, the agent's word to the managers and theirs to all nodes, and the change of the rules
//! come after it. It ends with the first answer that a client outside gets from the new task by
//! the published port of the last node. The service has a task already, and both are on one node, so that
//! every node has the new one as one of two. Each node is asked every two milliseconds, and every second
//! connection is the new task's: what is measured is longer than the truth by up to five
//! milliseconds, and by a tick of the kernel's clock where file times are no finer.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use shoal_tests::bench_stats::{Report, wait};

use crate::http::{self, Server};
use crate::namespace::Namespace;
use crate::shoal::{SERVICE, SERVICE_PORT, Shoal, TARGET, healthy_mark, let_be_healthy};

const EVERY: Duration = Duration::from_millis(2);
const DEADLINE: Duration = Duration::from_secs(30);

/// The service's tasks, and what answers in each.
pub(crate) struct Tasks<'a> {
    shoal: &'a Shoal,
    servers: BTreeMap<String, Server>,
    number: u32,
}

impl<'a> Tasks<'a> {
    /// One, which every node leads to.
    pub(crate) fn start(shoal: &'a Shoal) -> Self {
        shoal.create_service();
        let mut tasks = Self { shoal, servers: BTreeMap::new(), number: 0 };
        tasks.let_next_in();
        tasks
    }

    /// Waits for a container that was not there before, and lets it answer with the next number;
    /// returns its process.
    fn take_next(&mut self) -> u64 {
        let mut found = None;
        wait("another container runs", || {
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

    /// Lets the next one be healthy; returns how long it takes the last node to lead to it.
    fn let_next_in(&mut self) -> Duration {
        let pid = self.take_next();
        let (client, number) = (self.shoal.client(), self.number);
        let watch = |port| client.spawn(move || until_answered(port, number));
        let nodes: Vec<_> = self.ports().into_iter().map(watch).collect();
        let_be_healthy(pid);
        let last = nodes.into_iter().map(|node| node.join().unwrap()).max().unwrap();
        let healthy = fs::metadata(healthy_mark(pid)).unwrap().modified().unwrap();
        last.duration_since(healthy).unwrap_or_default()
    }

    fn add_one(&mut self) -> Duration {
        self.scale(2, &["-d"]);
        self.let_next_in()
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

/// When that one answered at a port.
fn until_answered(port: SocketAddr, number: u32) -> SystemTime {
    let begin = Instant::now();
    loop {
        let asked = Instant::now();
        // Nothing answers before there is a first task.
        if http::get(port).is_ok_and(|found| found == number) {
            return SystemTime::now();
        }
        assert!(begin.elapsed() < DEADLINE, "{port} never leads to the new task");
        sleep(EVERY.saturating_sub(asked.elapsed()));
    }
}

pub(crate) fn measure(report: &mut Report, tasks: &mut Tasks<'_>) {
    let mut times = Vec::new();
    for _ in 0..report.runs {
        times.push(tasks.add_one().as_secs_f64() * 1000.0);
        tasks.remove_one();
    }
    report.add("a task is healthy until all of three nodes lead to it, ms", times, None, "<= 50");
}
