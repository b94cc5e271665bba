//! The CPU time of all processes for reading and searching a log, compared with Docker and `grep`.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use shoal_tests::bench_stats::{Report, cpu_seconds, growth_megabytes, wait};
use shoal_tests::{Agent, DockerCli, binary, current_docker_client};

use crate::docker::Docker;
use crate::shoal::Shoal;

const LOG_MEGABYTES: [u64; 2] = [50, 500];
const LINE_LEN: usize = 100;
/// Size in bytes of a stored line.
const RECORD_BYTES: u64 = 171;
/// The last line, and the only one with this word.
const RARE_WORD: &str = "needle";
/// A sample repeats its command for this much CPU time, because the kernel counts in steps of 10 ms.
const MIN_SAMPLE_SECONDS: f64 = 0.4;
const MAX_SAMPLES: usize = 3;
/// The time after which a figure gets no further sample. Docker needs longer for one large log.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(4);

/// A container whose log is complete, as the Docker CLI reaches it.
struct Logged {
    cli: DockerCli,
    container: String,
    daemon: u32,
}

impl Logged {
    fn wait_until_written(&self) {
        let last = || self.cli.must(&["logs", "--tail", "1", &self.container]);
        wait("the log is written", || last().contains(RARE_WORD));
        // Afterward, `--since 1s` selects no line.
        std::thread::sleep(Duration::from_secs(1));
    }

    fn read(&self, flags: &[&str]) -> Vec<f64> {
        let args = [&["logs"][..], flags, &[self.container.as_str()][..]].concat();
        cpu_millis(&[self.daemon], self.cli.command(&args))
    }
}

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    if !current_docker_client("docker").exists() {
        println!("the current Docker CLI is not installed; skipping the logs");
        return;
    }
    let archive = shoal.import_busybox();
    if let Some(docker) = docker {
        docker.must(&["import", &archive, "busybox"]);
    }

    for megabytes in LOG_MEGABYTES {
        let (line, lines) = ("x".repeat(LINE_LEN), megabytes * 1_000_000 / RECORD_BYTES);
        let script = format!("yes {line} | head -n {lines}; echo {RARE_WORD}; exec sleep 9999");
        let container = ["--log-opt", "max-size=1g", "busybox", "sh", "-c", &script];

        let agent = Agent::start();
        let own = write_in_shoal(&agent, &container);
        let peer = docker.map(|docker| write_in_docker(docker, &container));
        compare(report, megabytes, &agent, &own, peer.as_ref());
        if let Some(peer) = peer {
            peer.cli.must(&["rm", "-f", &peer.container]);
        }
    }
}

fn write_in_shoal(agent: &Agent, container: &[&str]) -> Logged {
    agent.import_busybox();
    let create = ["service", "create", "-q", "--name", "loud", "--stop-grace-period", "0s"];
    agent.must(&[&create[..], container].concat());

    let container = agent.must(&["ps", "-q"]).trim().to_owned();
    let cli = DockerCli::current(&agent.docker_socket());
    let logged = Logged { cli, container, daemon: agent.pid() };
    logged.wait_until_written();
    logged
}

fn write_in_docker(docker: &Docker, container: &[&str]) -> Logged {
    let id = docker.must(&[&["run", "-d", "--network", "none"][..], container].concat());
    let cli = DockerCli::current(&docker.socket());
    let logged = Logged { cli, container: id.trim().to_owned(), daemon: docker.pid() };
    logged.wait_until_written();
    logged
}

fn compare(report: &mut Report, size: u64, agent: &Agent, own: &Logged, peer: Option<&Logged>) {
    let ctl = |args: &[&str]| {
        let mut command = Command::new(binary("ctl"));
        command.arg("--host").arg(format!("unix://{}", agent.socket().display())).args(args);
        cpu_millis(&[own.daemon], command)
    };
    let name = |what: &str| format!("CPU time of {what} for {size} MB, ms");

    for [flag, value] in [["--tail", "10"], ["--since", "1s"]] {
        let samples = ctl(&["logs", flag, value, &own.container]);
        let docker = peer.map(|peer| peer.read(&[flag, value]));
        report.add(&name(&format!("logs {flag} {value}")), samples, docker, "<= 1 x");
    }

    // Swarm reads the same log and then relays it, so `docker logs` is the harder peer for a service.
    let docker = peer.map(|peer| peer.read(&[]));
    let growth = growth_megabytes(own.daemon, || {
        report.add(&name("ctl logs"), ctl(&["logs", &own.container]), docker.clone(), "<= 0.1 x");
        report.add(&name("the Docker API's logs"), own.read(&[]), docker.clone(), "<= 0.1 x");
        report.add(&name("service logs"), ctl(&["service", "logs", "loud"]), docker, "<= 0.1 x");
        ctl(&["logs", "--tail", "10000000", &own.container]);
    });
    report.add(
        &format!("agent growth while reading {size} MB, MB"),
        vec![growth],
        None,
        "<= 16 MB",
    );

    let mut grep = Command::new("grep");
    grep.args(["-r", RARE_WORD]).arg(agent.dir().join("data/logs"));
    let search = ctl(&["service", "logs", "--grep", RARE_WORD, "loud"]);
    let label = format!("{}; vs. plain grep", name("service logs --grep"));
    report.add(&label, search, Some(cpu_millis(&[], grep)), "<= 3 x");
}

/// Returns samples of the CPU time that one run of `command` takes in itself and in `daemons`.
fn cpu_millis(daemons: &[u32], mut command: Command) -> Vec<f64> {
    // The time of a process includes that of its finished children.
    let processes = [daemons, &[std::process::id()][..]].concat();
    let started = Instant::now();
    let mut samples = Vec::new();
    while samples.len() < MAX_SAMPLES && started.elapsed() < SAMPLING_TIMEOUT {
        let before = cpu_seconds(&processes);
        let (mut used, mut runs) = (0.0, 0.0);
        while used < MIN_SAMPLE_SECONDS {
            assert!(command.stdout(Stdio::null()).status().unwrap().success(), "{command:?}");
            used = cpu_seconds(&processes) - before;
            runs += 1.0;
        }
        samples.push(used / runs * 1000.0);
    }
    samples
}
