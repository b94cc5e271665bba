//! The time from a webhook to running tasks, compared with `ctl stack deploy` of the same change,
//! and the Raft writes of polling unchanged stacks.

use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::{percentile, seconds, wait};
use shoal_tests::{API_FLAGS, Agent, GitServer, TestCluster, until};

const METRICS_PORT: u16 = 9323;
const REPLICAS: usize = 3;
const IDLE_STACKS: usize = 100;
const POLLS_PER_STACK: usize = 3;

pub(crate) fn measure(runs: usize) {
    let metrics = format!("--metrics-listen=127.0.0.1:{METRICS_PORT}");
    let cluster = TestCluster::start_with(3, 0, &[API_FLAGS, &[&metrics]].concat());
    let server = GitServer::start(&cluster.switch);
    compare_deploys(&cluster, &server, runs);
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
