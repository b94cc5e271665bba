//! Docker baseline: two daemons on a switch that form a swarm to provide an overlay network. Uses
//! standalone containers on user-defined networks, so it works on kernels without IPVS.

use std::net::Ipv4Addr;

use shoal_tests::bench_docker::BenchDocker;
use shoal_tests::{Host, Switch, hello_tar};

use crate::namespace::{Endpoint, Namespace, Pair};
use crate::shoal::{PORT, TARGET};

const IMAGE: &str = "hello";

pub(crate) struct Docker {
    daemons: Vec<BenchDocker>,
    hosts: Vec<Host>,
    client: Host,
    _switch: Switch,
}

impl Docker {
    /// Starts the daemons. Returns `None` if Docker is not available.
    pub(crate) fn start() -> Option<Self> {
        if !BenchDocker::is_available() {
            return None;
        }
        let switch = Switch::new();
        let hosts: Vec<Host> = (1..=2).map(|number| switch.host(number)).collect();
        let start = |number: usize| BenchDocker::start(&hosts[number], &format!("d{number}"));
        let daemons = (0..hosts.len()).map(start).collect();
        let docker = Self { daemons, hosts, client: switch.host(9), _switch: switch };

        let tar = hello_tar();
        let cmd = r#"CMD ["/hello","counter"]"#;
        for daemon in &docker.daemons {
            daemon.must(&["import", "--change", cmd, tar.to_str().unwrap(), IMAGE]);
        }
        docker.must(0, &["network", "create", "near"]);
        let version = docker.must(0, &["version", "--format", "{{.Server.Version}}"]);
        println!("comparing with docker {}", version.trim());
        Some(docker)
    }

    /// Runs a docker command. Returns stdout on success and stderr on failure.
    fn docker(&self, number: usize, args: &[&str]) -> Result<String, String> {
        let output = self.daemons[number].run_within(30, args);
        if output.code == 0 {
            Ok(output.stdout)
        } else {
            Err(format!("docker {}: {}", args.join(" "), output.stderr.trim()))
        }
    }

    fn must(&self, number: usize, args: &[&str]) -> String {
        self.daemons[number].must(args)
    }

    fn run(
        &self,
        number: usize,
        name: &str,
        network: &str,
        flags: &[&str],
    ) -> Result<Endpoint, String> {
        let begin = ["run", "--detach", "--name", name, "--network", network];
        self.docker(number, &[&begin[..], flags, &[IMAGE]].concat())?;
        let format =
            format!("{{{{.State.Pid}}}} {{{{.NetworkSettings.Networks.{network}.IPAddress}}}}");
        let shown = self.docker(number, &["inspect", "--format", &format, name])?;
        let found = shown.trim().split_once(' ').and_then(|(pid, address)| {
            Some((pid.parse::<u64>().ok().filter(|pid| *pid > 0)?, address.parse().ok()?))
        });
        let (pid, address) = found.ok_or_else(|| format!("{name} is not running: {shown}"))?;
        Ok(Endpoint { namespace: Namespace::of_process(pid), address })
    }

    fn must_run(&self, name: &str, flags: &[&str]) -> Endpoint {
        self.run(0, name, "near", flags).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Starts two containers on a user-defined bridge. Call at most once.
    pub(crate) fn same_host(&self) -> Pair {
        Pair { from: self.must_run("near-a", &[]), to: self.must_run("near-b", &[]) }
    }

    /// Starts two containers on an overlay network, one per node. Call at most once.
    pub(crate) fn cross_host(&self) -> Result<Pair, String> {
        self.docker(0, &["swarm", "init", "--advertise-addr", self.hosts[0].address()])?;
        let token = self.docker(0, &["swarm", "join-token", "-q", "worker"])?;
        let (own, manager) = (self.hosts[1].address(), format!("{}:2377", self.hosts[0].address()));
        let join = ["swarm", "join", "--advertise-addr", own, "--token", token.trim(), &manager];
        self.docker(1, &join)?;
        self.docker(0, &["network", "create", "--driver", "overlay", "--attachable", "far"])?;
        let pair =
            Pair { from: self.run(0, "far-c", "far", &[])?, to: self.run(1, "far-d", "far", &[])? };
        if pair.is_reachable() {
            Ok(pair)
        } else {
            Err("the containers cannot reach each other".into())
        }
    }

    /// Starts a container with a published port on the first node. Call at most once.
    pub(crate) fn published(&self) -> Endpoint {
        self.must_run("published", &["--publish", &format!("{PORT}:{TARGET}")])
    }

    /// Returns the first node's namespace and address.
    pub(crate) fn node(&self) -> (Namespace, Ipv4Addr) {
        (Namespace::of_host(&self.hosts[0]), self.hosts[0].address().parse().unwrap())
    }

    pub(crate) fn client(&self) -> Namespace {
        Namespace::of_host(&self.client)
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        // The worker needs the manager to detach its containers from the overlay network.
        self.daemons.truncate(1);
    }
}
