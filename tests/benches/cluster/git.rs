//! The time from a webhook to running tasks, compared with `ctl stack deploy` of the same change,
//! previews and promotions, the cost of a change in a large mounted directory, and the Raft writes of
//! polling unchanged stacks.

mod environments;

use std::fs::{self, File};
use std::io::{self, Read};

use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::{percentile, seconds, wait};
use shoal_tests::{API_FLAGS, Agent, GitServer, TestCluster, until};

use crate::concurrent_pulls::tx_bytes;

const METRICS_PORT: u16 = 9323;
const REPLICAS: usize = 3;
const IDLE_STACKS: usize = 100;
const POLLS_PER_STACK: usize = 2;
const LARGE_FILES: usize = 2_000;
const FILE_BYTES: u64 = 20_000;

pub(crate) fn measure(runs: usize) {
    let metrics = format!("--metrics-listen=127.0.0.1:{METRICS_PORT}");
    let cluster = TestCluster::start_with(3, 0, &[API_FLAGS, &[&metrics]].concat());
    let server = GitServer::start(&cluster.switch);
    compare_deploys(&cluster, &server, runs);
    environments::measure(&cluster, &server, runs);
    compare_directories(&cluster, &server, runs);
    count_idle_writes(&cluster.managers[0], &server);
}

fn compare_deploys(cluster: &TestCluster, server: &GitServer, runs: usize) {
    let (agent, repository) = (&cluster.managers[0], server.repository("shop"));
    let compose = format!(
        "services: {{web: {{build: ., command: sleep 1000, stop_grace_period: 0s, deploy: \
         {{replicas: {REPLICAS}, update_config: {{parallelism: 0, monitor: 1ms}}}}}}}}"
    );
    let dockerfile = "FROM busybox\nCOPY version /\n";
    repository
        .commit("Start", &[("compose.yml", &compose), ("Dockerfile", dockerfile), ("version", "")]);
    let file = repository.dir.join("compose.yml").display().to_string();
    agent.must(&["stack", "deploy", "-f", &file, "manual"]);
    agent.must(&["stack", "deploy", "--git", &repository.url, "--poll-interval", "0", "synced"]);
    let secret = agent.must(&["stack", "source", "webhook", "synced", "-q"]);
    let header = format!("X-Gitlab-Token: {}", secret.trim());

    let time = |stack: &str, run: usize, deploy: &dyn Fn()| {
        // Each stack gets its own content, so that neither benefits from the other's build.
        repository.commit("Change", &[("version", &format!("{stack} {run}"))]);
        let old = agent.running(stack);
        let new = || agent.running(stack).iter().filter(|task| !old.contains(task)).count();
        let elapsed = seconds(|| {
            deploy();
            wait("the new tasks run", || new() == REPLICAS);
        });
        wait("the rollout has ended", || !agent.must(&["stack", "ls"]).contains("deploying"));
        elapsed
    };
    let by_hand = || drop(agent.must(&["stack", "deploy", "-d", "-f", &file, "manual"]));
    let by_webhook =
        || assert_eq!(server.send_webhook(&cluster.managers[1], "synced", &header), 202);
    let (manual, synced): (Vec<f64>, Vec<f64>) = (0..runs)
        .map(|run| (time("manual", run, &by_hand), time("synced", run, &by_webhook)))
        .unzip();
    for (name, samples) in [("Webhook", synced), ("`ctl stack deploy`", manual)] {
        let name = format!("{name} → image built and {REPLICAS} tasks running");
        println!("{name}: {:.2} s", percentile(&samples, 50));
        Figure::lower("", &name, "s").shoal(&samples).record();
    }
    println!("target: the webhook takes at most 1 s longer");
}

fn compare_directories(cluster: &TestCluster, server: &GitServer, runs: usize) {
    for (stack, option) in [("writable", "rw"), ("readonly", "ro")] {
        for files in [1, LARGE_FILES] {
            let stack = format!("{stack}{files}");
            let (times, megabytes) = change_one_line(cluster, server, &stack, option, files, runs);

            let change = format!("One-line commit in {files} files mounted `:{option}`");
            let (time, traffic) = (percentile(&times, 50), percentile(&megabytes, 50));
            println!("{change}: {time:.2} s, {traffic:.2} MB");
            Figure::lower("", &format!("{change} → tasks running"), "s").shoal(&times).record();
            Figure::lower("", &format!("{change}: traffic"), "MB").shoal(&megabytes).record();
        }
    }
    println!("target: {LARGE_FILES} files take at most 3 s longer, and transfer under 2 MB");
}

/// Deploys a directory of random files to every node. Returns the seconds that each later commit takes,
/// and the megabytes that all nodes send meanwhile.
fn change_one_line(
    cluster: &TestCluster,
    server: &GitServer,
    stack: &str,
    option: &str,
    files: usize,
    runs: usize,
) -> (Vec<f64>, Vec<f64>) {
    let (agent, repository) = (&cluster.managers[0], server.repository(stack));
    let mut random = File::open("/dev/urandom").unwrap();
    for number in 0..files {
        let dir = repository.dir.join(format!("site/{}", number / 100));
        fs::create_dir_all(&dir).unwrap();
        let mut file = File::create(dir.join(number.to_string())).unwrap();
        io::copy(&mut (&mut random).take(FILE_BYTES), &mut file).unwrap();
    }

    let compose = format!(
        "services: {{web: {{image: busybox, command: sleep 1000, stop_grace_period: 0s, volumes: \
         ['./site:/site:{option}'], deploy: {{mode: global, update_config: {{parallelism: 0}}}}}}}}"
    );
    repository.commit("Start", &[("compose.yml", &compose), ("site/version", "")]);
    let options = ["--poll-interval=0", "--monitor=1ms"];
    agent.must(&[&["stack", "deploy", "--git", &repository.url, stack][..], &options].concat());

    let sent = || cluster.agents().iter().map(|agent| tx_bytes(&agent.host)).sum::<f64>();
    let measure = |run: usize| {
        let version = format!("version {run}");
        repository.commit("Change", &[("site/version", &version)]);
        let before = sent();
        let elapsed = seconds(|| drop(agent.must(&["stack", "sync", stack])));
        let megabytes = (sent() - before) / 1e6;

        let found = agent.must(&["exec", &format!("{stack}_web.1"), "cat", "/site/version"]);
        assert_eq!(found.trim(), version);
        (elapsed, megabytes)
    };
    (0..runs).map(measure).unzip()
}

fn count_idle_writes(agent: &Agent, server: &GitServer) {
    let compose = "services: {web: {image: busybox, network_mode: none, deploy: {replicas: 0}}}";
    for number in 0..IDLE_STACKS {
        let name = format!("idle{number}");
        let repository = server.repository(&name);
        repository.commit("Start", &[("compose.yml", compose)]);
        let options = ["--poll-interval=20s", "--monitor=1ms"];
        agent.must(&[&["stack", "deploy", "--git", &repository.url, &name][..], &options].concat());
    }
    let index_after_polls = |rounds: usize| -> f64 {
        for _ in 0..rounds {
            let expected = server.operations() + IDLE_STACKS;
            until("the stacks are polled", || server.operations(), |count| *count >= expected);
        }
        let metrics = agent.host.get_from_loopback(METRICS_PORT, "/metrics").unwrap();
        let line = metrics.lines().find(|line| line.starts_with("shoal_raft_applied_index"));
        line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
    };
    let before = index_after_polls(1);
    let written = index_after_polls(POLLS_PER_STACK) - before;
    let name = format!("Raft writes in {POLLS_PER_STACK} polls of {IDLE_STACKS} unchanged stacks");
    println!("{name}: {written} (target: 0)");
    Figure::lower("", &name, "entries").shoal(&[written]).record();
}
