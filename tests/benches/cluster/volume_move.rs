//! Compares `ctl volume move` with `rsync -aHAXS` between the same two hosts. rsync uses SSH if
//! an SSH server is installed, and otherwise its own unencrypted protocol.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use shoal_tests::bench_stats::{Report, growth_megabytes, seconds, wait};
use shoal_tests::{Agent, BackgroundProcess, TestCluster};

/// Default size of the volume in MiB. Override with `SHOAL_BENCH_VOLUME_MB`.
const MEGABYTES: usize = 512;
const FILES: usize = 2048;
/// Logs the host's uptime when it starts and when it is told to stop.
const SERVICE: &str = "now() { cat /proc/uptime >>/data/times; }; trap 'now; exit' TERM; now; \
                       sleep 100000 & wait";

pub(crate) fn measure(runs: usize) {
    if Command::new("rsync").arg("--version").output().is_err() {
        return println!("rsync is not installed; skipping volume moves");
    }
    let megabytes = std::env::var("SHOAL_BENCH_VOLUME_MB").ok().and_then(|text| text.parse().ok());
    let megabytes = megabytes.unwrap_or(MEGABYTES);
    let cluster = TestCluster::start(1, 2);
    let (manager, workers) = (&cluster.managers[0], &cluster.workers);
    let create = "service create --name db --constraint node.role==worker --mount \
                  type=volume,source=data,target=/data busybox sh -c";
    manager.must(&Vec::from_iter(create.split(' ').chain([SERVICE])));
    let first = usize::from(data(&workers[1]).exists());
    fill(&data(&workers[first]), megabytes);

    let rsync = Rsync::start(&cluster);

    let [mut moves, mut copies, mut synced, mut downtimes, mut restarts, mut shares, mut memory] =
        [const { Vec::new() }; 7];
    for run in first..first + runs {
        let (source, target) = (&workers[run % 2], &workers[1 - run % 2]);
        manager.must(&["service", "update", "--force", "db"]);
        let restart = last_downtime(source);

        let copy = target.dir().join("rsync");
        settle(source);
        let copied = seconds(|| rsync.copy(source, target, &copy));
        copies.push(copied);
        synced.push(copied + seconds(|| sync(target)));
        fs::remove_dir_all(&copy).unwrap();

        settle(source);
        let (mut moved, mut received) = (0.0, 0.0);
        let sent = growth_megabytes(source.pid(), || {
            received = growth_megabytes(target.pid(), || {
                moved = move_while_writing(manager, source, ["w2", "w1"][run % 2]);
            });
        });
        let downtime = last_downtime(target);
        moves.push(moved);
        downtimes.push(downtime);
        restarts.push(restart);
        shares.push((downtime - restart) / (moved - downtime));
        memory.push(sent.max(received));
        wait("the stale copy is removed", || source.ctl(&["volume", "rm", "-f", "data"]).code == 0);
    }
    let peer = if rsync.ssh.is_some() { "rsync over SSH" } else { "unencrypted rsync" };
    let mut report = Report::with_peer(runs, peer);
    let label = format!("move {megabytes} MB in {FILES} files");
    report.add(&format!("{label}, s"), moves.clone(), Some(copies), "ratio <= 1.2");
    report.add(&format!("{label}, s; vs. {peer} and sync"), moves, Some(synced), "");
    report.add("downtime with 1% of the files changed, s", downtimes, None, "");
    report.add("downtime of a plain restart, s", restarts, None, "");
    report.add("additional downtime / full copy", shares, None, "<= 0.1");
    report.add("growth of an agent's memory, MB", memory, None, "<= 64");
    report.print();
}

/// The servers from which rsync copies.
struct Rsync {
    /// The remote shell command, unless the servers are rsync daemons.
    ssh: Option<String>,
    _servers: Vec<BackgroundProcess>,
}

impl Rsync {
    fn start(cluster: &TestCluster) -> Self {
        let workers = cluster.workers.iter();
        let sshd = shoal_prereq::program("sshd");
        if !Path::new(&sshd).is_absolute() {
            let serve = |agent: &Agent| {
                let config = format!("[data]\npath = {}\nuid = 0\n", data(agent).display());
                let config = agent.file("rsyncd.conf", &config);
                agent.host.start("rsync", &["--daemon", "--no-detach", "--config", &config])
            };
            return Self { ssh: None, _servers: workers.map(serve).collect() };
        }
        let manager = &cluster.managers[0];
        let key = manager.dir().join("key").display().to_string();
        let _ = manager.host.run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key]);
        fs::create_dir_all("/run/sshd").unwrap();
        let config =
            format!("HostKey {key}\nAuthorizedKeysFile {key}.pub\nStrictModes no\nPidFile none\n");
        let config = manager.file("sshd_config", &config);
        let options =
            "-o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
        Self {
            ssh: Some(format!("ssh -F none -c aes128-gcm@openssh.com -i {key} {options}")),
            _servers: workers
                .map(|worker| worker.host.start(&sshd, &["-D", "-f", &config]))
                .collect(),
        }
    }

    fn copy(&self, source: &Agent, target: &Agent, to: &Path) {
        let (host, mut rsync) = (source.host.address(), target.host.command("rsync"));
        match &self.ssh {
            Some(ssh) => rsync.args(["-e", ssh, &format!("{host}:{}/", data(source).display())]),
            None => rsync.arg(format!("{host}::data/")),
        };
        let output = rsync.arg(to).arg("-aHAXS").output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

fn data(agent: &Agent) -> PathBuf {
    agent.dir().join("data/volumes/data/_data")
}

fn file(root: &Path, number: usize) -> PathBuf {
    root.join(format!("{}/{number}", number % 64))
}

fn fill(root: &Path, megabytes: usize) {
    let mut contents = vec![0; (megabytes << 20) / FILES];
    File::open("/dev/urandom").unwrap().read_exact(&mut contents).unwrap();
    for path in (0..FILES).map(|number| file(root, number)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, &contents).unwrap();
    }
}

fn sync(agent: &Agent) {
    assert!(Command::new("sync").arg("-f").arg(agent.dir()).status().unwrap().success());
}

/// Flushes earlier writes and lets them age, because a move copies very recent files twice.
fn settle(agent: &Agent) {
    sync(agent);
    std::thread::sleep(Duration::from_secs(2));
}

/// Returns the duration of a move during which 1% of the files keep changing.
fn move_while_writing(manager: &Agent, source: &Agent, to: &str) -> f64 {
    std::thread::scope(|scope| {
        let run = || drop(manager.must(&["volume", "move", "data", "--to", to]));
        let moving = scope.spawn(move || seconds(run));
        while !moving.is_finished() && times(source).len() % 2 == 1 {
            for path in (0..FILES).step_by(100).map(|number| file(&data(source), number)) {
                File::options().write(true).open(path).unwrap().write_all_at(b"new", 0).unwrap();
            }
            std::thread::sleep(Duration::from_millis(250));
        }
        moving.join().unwrap()
    })
}

/// Returns the times of the service's starts and stops, which alternate.
fn times(agent: &Agent) -> Vec<f64> {
    let text = fs::read_to_string(data(agent).join("times")).unwrap();
    text.lines().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect()
}

fn last_downtime(agent: &Agent) -> f64 {
    wait("the service has started", || times(agent).len() % 2 == 1);
    let [stopped, started] = *times(agent).last_chunk().unwrap();
    started - stopped
}
