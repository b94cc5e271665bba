//! A three-manager Docker Swarm on its own virtual switch.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::{processes, rss_megabytes, wait};
use shoal_tests::{Host, Switch, hello_tar};

use crate::{FailoverTimes, TASKS};

pub(crate) const IMAGE: &str = "192.0.2.14:5999/hello:latest";

pub(crate) struct Swarm {
    switch: Switch,
    hosts: Vec<Host>,
    dir: tempfile::TempDir,
    children: Vec<Child>,
}

impl Swarm {
    /// Starts the swarm. Returns `None` if Docker is not installed or `SHOAL_BENCH_ALONE` is set.
    pub(crate) fn start() -> Option<Self> {
        let needed = ["/usr/sbin/dockerd", "/usr/bin/docker-registry"];
        if std::env::var_os("SHOAL_BENCH_ALONE").is_some()
            || !needed.iter().all(|path| Path::new(path).exists())
        {
            println!("docker is not installed or is disabled; skipping the comparison");
            return None;
        }
        let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
        let switch = Switch::new();
        // The registry has its own host, so that pulls do not time out during a partition.
        let hosts = (1..=4).map(|number| switch.host(number)).collect();
        let mut swarm = Self { switch, hosts, dir, children: Vec::new() };
        swarm.start_registry();
        for number in 0..3 {
            swarm.start_daemon(number);
        }
        let tar = hello_tar();
        let cmd = r#"CMD ["/hello","counter"]"#;
        swarm.must(0, &["import", "--change", cmd, tar.to_str().unwrap(), IMAGE]);
        swarm.must(0, &["push", "-q", IMAGE]);
        swarm.must(0, &["swarm", "init", "--advertise-addr", "192.0.2.11"]);
        let token = swarm.must(0, &["swarm", "join-token", "-q", "manager"]);
        for number in 1..3 {
            let address = format!("192.0.2.{}", 11 + number);
            let join = [
                "swarm",
                "join",
                "--advertise-addr",
                &address,
                "--token",
                token.trim(),
                "192.0.2.11:2377",
            ];
            swarm.must(number, &join);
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

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn spawn(&mut self, mut command: Command, log: &str) {
        let log = fs::File::create(self.path(log)).unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.children.push(command.spawn().unwrap());
    }

    fn start_registry(&mut self) {
        let config = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\n\
             http: {{addr: 192.0.2.14:5999}}\n",
            self.path("registry"),
        );
        fs::write(self.path("registry.yml"), config).unwrap();
        let mut command = self.hosts[3].command("docker-registry");
        command.args(["serve", &self.path("registry.yml")]);
        self.spawn(command, "registry.log");
    }

    fn start_daemon(&mut self, number: usize) {
        let dir = self.path(&format!("d{number}"));
        fs::create_dir(&dir).unwrap();
        // No resolver listens on loopback, so DNS lookups fail immediately.
        fs::write(format!("{dir}/resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        let script = format!(
            "mount --bind {dir}/resolv.conf /etc/resolv.conf && exec dockerd --data-root \
             {dir}/data --exec-root {dir}/exec --host unix://{dir}/docker.sock --pidfile \
             {dir}/pid --insecure-registry 192.0.2.14:5999 --log-level error"
        );
        let mut command = self.hosts[number].command("unshare");
        // Give each daemon a distinct hostname.
        let script = format!("hostname d{number} && {script}");
        command.args(["-m", "-u", "sh", "-c", &script]);
        self.spawn(command, &format!("d{number}.log"));
        wait("dockerd responds", || self.docker(number, &["version"]).is_some());
    }

    pub(crate) fn docker(&self, number: usize, args: &[&str]) -> Option<String> {
        self.docker_within("10", number, args)
    }

    fn docker_within(&self, seconds: &str, number: usize, args: &[&str]) -> Option<String> {
        let socket = format!("unix://{}", self.path(&format!("d{number}/docker.sock")));
        let mut command = Command::new("timeout");
        command.args([seconds, "docker", "--host", &socket]).args(args).stdin(Stdio::null());
        let output = command.output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    pub(crate) fn must(&self, number: usize, args: &[&str]) -> String {
        self.docker(number, args).unwrap_or_else(|| {
            let log = fs::read_to_string(self.path(&format!("d{number}.log"))).unwrap();
            panic!("docker {args:?}\n{log}")
        })
    }

    /// Returns the RSS of the first node's dockerd and that of its containerd, in MiB.
    pub(crate) fn daemon_megabytes(&self) -> [f64; 2] {
        let dir = self.path("d0/");
        ["dockerd", "containerd\0--config"].map(|name| rss_megabytes(&processes(&[name, &dir])))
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
        while self
            .docker_within("1", other, &["node", "update", "--label-add", "key=value", &name])
            .is_none()
        {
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
        let _ = self.docker(0, &["service", "rm", "web"]);
        for number in 0..3 {
            for line in self.docker(number, &["ps", "-aq"]).unwrap_or_default().lines() {
                let _ = self.docker(number, &["rm", "-f", line]);
            }
        }
        for number in 0..3 {
            let _ = self.docker(number, &["swarm", "leave", "-f"]);
        }
        for child in &mut self.children {
            let _ = Command::new("kill").arg(child.id().to_string()).status();
            let _ = child.wait();
        }
    }
}
