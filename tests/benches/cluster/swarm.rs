//! A three-manager Docker Swarm on its own virtual switch.

use std::time::{Duration, Instant};

use shoal_tests::bench_docker::{BenchDocker, REGISTRY};
use shoal_tests::bench_stats::wait;
use shoal_tests::{Host, Registry, Switch, hello_tar};

use crate::{FailoverTimes, TASKS};

pub(crate) const IMAGE: &str = "192.0.2.14:5998/hello:latest";

pub(crate) struct Swarm {
    /// The managers `d0` to `d2`, which run on `hosts`.
    pub(crate) daemons: Vec<BenchDocker>,
    pub(crate) hosts: Vec<Host>,
    /// The registry has its own host, so that pulls do not time out during a partition.
    pub(crate) registry_host: Host,
    pub(crate) switch: Switch,
}

impl Swarm {
    /// Starts a swarm without images, and serves `registry` on its switch. Returns `None` if Docker
    /// is not available.
    pub(crate) fn start_empty(registry: &mut Registry) -> Option<Self> {
        if !BenchDocker::is_available() {
            return None;
        }
        let switch = Switch::new();
        let registry_host = switch.host(4);
        assert_eq!(registry.serve_external(&registry_host), REGISTRY);

        let hosts: Vec<Host> = (1..=3).map(|number| switch.host(number)).collect();
        let start = |number: usize| BenchDocker::start(&hosts[number], &format!("d{number}"));
        let daemons = (0..hosts.len()).map(start).collect();
        let swarm = Self { daemons, hosts, registry_host, switch };

        let first = swarm.hosts[0].address();
        swarm.must(0, &["swarm", "init", "--advertise-addr", first]);
        let token = swarm.must(0, &["swarm", "join-token", "-q", "manager"]);
        for (daemon, host) in swarm.daemons.iter().zip(&swarm.hosts).skip(1) {
            let (own, manager) = (host.address(), format!("{first}:2377"));
            daemon.must(&[
                "swarm",
                "join",
                "--advertise-addr",
                own,
                "--token",
                token.trim(),
                &manager,
            ]);
        }
        Some(swarm)
    }

    /// Starts a swarm like [`Self::start_empty`], with [`IMAGE`] on every node and a service `web`.
    pub(crate) fn start(registry: &mut Registry) -> Option<Self> {
        let swarm = Self::start_empty(registry)?;
        let tar = hello_tar();
        let cmd = r#"CMD ["/hello","counter"]"#;
        swarm.must(0, &["import", "--change", cmd, tar.to_str().unwrap(), IMAGE]);
        swarm.must(0, &["push", "-q", IMAGE]);
        for number in 1..3 {
            swarm.must(number, &["pull", "-q", IMAGE]);
        }

        let tasks = TASKS.to_string();
        swarm.must(
            0,
            &[
                "service",
                "create",
                "-d",
                "--name",
                "web",
                "--endpoint-mode",
                "dnsrr",
                // The default delay of 5 s also applies to the tasks of a lost node.
                "--restart-delay",
                "0s",
                "--replicas",
                &tasks,
                "--stop-grace-period",
                "0s",
                IMAGE,
            ],
        );
        wait("docker's tasks run", || swarm.task_nodes(0).len() == TASKS);
        println!(
            "comparing with docker {}",
            swarm.must(0, &["version", "--format", "{{.Server.Version}}"]).trim()
        );
        Some(swarm)
    }

    /// Runs `docker` against a node. Returns its stdout, or `None` if it fails or hangs.
    pub(crate) fn docker(&self, number: usize, args: &[&str]) -> Option<String> {
        let output = self.daemons[number].run_within(10, args);
        (output.code == 0).then_some(output.stdout)
    }

    pub(crate) fn must(&self, number: usize, args: &[&str]) -> String {
        self.daemons[number].must(args)
    }

    /// Returns the node name of each running task.
    fn task_nodes(&self, manager: usize) -> Vec<String> {
        let format = "{{.Node}} {{.CurrentState}}";
        let args =
            ["service", "ps", "web", "--filter", "desired-state=running", "--format", format];
        let text = self.docker(manager, &args).unwrap_or_default();
        let running = text.lines().filter(|line| line.contains(" Running"));
        running.filter_map(|line| line.split(' ').next().map(str::to_owned)).collect()
    }

    fn leader(&self, manager: usize) -> Option<usize> {
        let format = "{{.Hostname}} {{.ManagerStatus}}";
        let text = self.docker(manager, &["node", "ls", "--format", format])?;
        let line = text.lines().find(|line| line.ends_with("Leader"))?;
        line.strip_prefix('d')?.split(' ').next()?.parse().ok()
    }

    pub(crate) fn lose_leader(&self, times: &mut FailoverTimes) {
        let mut leader = None;
        wait("a leader is elected", || {
            leader = self.leader(0);
            leader.is_some()
        });
        let leader = leader.unwrap();
        let other = (leader + 1) % 3;
        let name = format!("d{leader}");
        if !self.task_nodes(other).contains(&name) {
            self.must(other, &["service", "scale", "-d", "web=0"]);
            wait("no tasks are running", || self.task_nodes(other).is_empty());
            self.must(other, &["service", "scale", "-d", &format!("web={TASKS}")]);
        }
        wait("all tasks are running", || self.task_nodes(other).len() == TASKS);
        let host = u8::try_from(leader).unwrap() + 1;
        self.switch.plug(host, false);
        let cut = Instant::now();
        // A request that was forwarded to the lost leader hangs, so retry early.
        let write = ["node", "update", "--label-add", "key=value", &name];
        while self.daemons[other].run_within(1, &write).code != 0 {
            assert!(cut.elapsed() < Duration::from_secs(120));
        }
        times.first_write.push(cut.elapsed().as_secs_f64());
        wait("the old leader's tasks are rescheduled", || {
            let nodes = self.task_nodes(other);
            nodes.len() >= TASKS && nodes.iter().filter(|node| **node != name).count() >= TASKS
        });
        times.rescheduled.push(cut.elapsed().as_secs_f64());
        self.switch.plug(host, true);
        let healed = Instant::now();
        wait("the old leader's containers are removed", || {
            self.docker(leader, &["ps", "-q"]).is_some_and(|text| text.is_empty())
        });
        times.cleaned_up.push(healed.elapsed().as_secs_f64());
        let _ = self.docker(other, &["node", "update", "--label-rm", "key", &name]);
        wait("all nodes are ready", || {
            let format = "{{.Status}} {{.ManagerStatus}}";
            let text = self.docker(other, &["node", "ls", "--format", format]).unwrap_or_default();
            text.lines().filter(|line| line.starts_with("Ready")).count() == 3
                && !text.contains("Unreachable")
        });
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        // Otherwise the managers would replace the containers that the daemons remove.
        for service in self.docker(0, &["service", "ls", "-q"]).unwrap_or_default().lines() {
            let _ = self.docker(0, &["service", "rm", service]);
        }
    }
}
