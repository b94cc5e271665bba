//! Docker baseline: two daemons on a switch that form a swarm to provide an overlay network. Uses
//! standalone containers on user-defined networks, so it works on kernels without IPVS.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use shoal_tests::bench_stats::wait;
use shoal_tests::{Host, Switch, hello_tar};

use crate::namespace::{Endpoint, Namespace, Pair};
use crate::shoal::{PORT, TARGET};

const NODES: usize = 2;
const IMAGE: &str = "hello";

pub(crate) struct Docker {
    dir: tempfile::TempDir,
    children: Vec<Child>,
    hosts: Vec<Host>,
    client: Host,
    _switch: Switch,
}

impl Docker {
    /// Starts the daemons. Returns `None` if Docker is not installed.
    pub(crate) fn start() -> Option<Self> {
        if std::env::var_os("SHOAL_BENCH_ALONE").is_some()
            || !Path::new("/usr/sbin/dockerd").exists()
        {
            println!("docker is not installed: skipping the comparison");
            return None;
        }
        let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
        let switch = Switch::new();
        let hosts = (1..=2).map(|number| switch.host(number)).collect();
        let client = switch.host(9);
        let mut docker = Self { dir, children: Vec::new(), hosts, client, _switch: switch };
        let tar = hello_tar();
        let cmd = r#"CMD ["/hello","counter"]"#;
        for number in 0..NODES {
            docker.start_daemon(number);
            docker.must(number, &["import", "--change", cmd, tar.to_str().unwrap(), IMAGE]);
        }
        docker.must(0, &["network", "create", "near"]);
        let version = docker.must(0, &["version", "--format", "{{.Server.Version}}"]);
        println!("comparing with docker {}", version.trim());
        Some(docker)
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn start_daemon(&mut self, number: usize) {
        let dir = self.path(&format!("d{number}"));
        fs::create_dir(&dir).unwrap();
        // No resolver listens on this address, so lookups fail immediately.
        fs::write(format!("{dir}/resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        // Give each daemon its own hostname.
        let script = format!(
            "hostname d{number} && mount --bind {dir}/resolv.conf /etc/resolv.conf && exec dockerd \
             --data-root {dir}/data --exec-root {dir}/exec --host unix://{dir}/docker.sock \
             --pidfile {dir}/pid --log-level error"
        );
        let log = fs::File::create(self.path(&format!("d{number}.log"))).unwrap();
        let mut command = self.hosts[number].command("unshare");
        command.args(["-m", "-u", "sh", "-c", &script]).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.children.push(command.spawn().unwrap());
        wait("dockerd responds", || self.docker(number, &["version"]).is_ok());
    }

    /// Runs a docker command. Returns stdout on success and stderr on failure.
    fn docker(&self, number: usize, args: &[&str]) -> Result<String, String> {
        let socket = format!("unix://{}", self.path(&format!("d{number}/docker.sock")));
        let mut command = Command::new("timeout");
        command.args(["30", "docker", "--host", &socket]).args(args).stdin(Stdio::null());
        let output = command.output().unwrap();
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else {
            let error = String::from_utf8_lossy(&output.stderr);
            Err(format!("docker {}: {}", args.join(" "), error.trim()))
        }
    }

    fn must(&self, number: usize, args: &[&str]) -> String {
        self.docker(number, args).unwrap_or_else(|error| {
            let log = fs::read_to_string(self.path(&format!("d{number}.log"))).unwrap();
            panic!("{error}\n{log}")
        })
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
        for number in 0..self.children.len() {
            for line in self.docker(number, &["ps", "-aq"]).unwrap_or_default().lines() {
                let _ = self.docker(number, &["rm", "-f", line]);
            }
        }
        for number in (0..self.children.len()).rev() {
            let _ = self.docker(number, &["swarm", "leave", "-f"]);
        }
        for child in &mut self.children {
            let _ = Command::new("kill").arg(child.id().to_string()).status();
            let _ = child.wait();
        }
    }
}
