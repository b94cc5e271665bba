//! The cost of knowing which volumes hold data, for a volume with a million files.

use std::fs::File;
use std::thread::sleep;
use std::time::Duration;

use shoal_tests::Agent;
use shoal_tests::bench_stats::{Report, cpu_seconds, seconds};

const FILES: usize = 1_000_000;
const IDLE_PERIOD: Duration = Duration::from_secs(20);

/// Returns the times of a task's replacement in milliseconds, and the idle agent's share of a core.
fn restarts_and_idle_cpu(agent: &Agent, runs: usize) -> (Vec<f64>, Vec<f64>) {
    let update = ["service", "update", "-q", "--force", "--update-monitor", "0s", "db"];
    let restart = |_| seconds(|| drop(agent.must(&update))) * 1000.0;
    let restarts = (0..runs * 4).map(restart).collect();

    let before = cpu_seconds(&[agent.pid()]);
    sleep(IDLE_PERIOD);
    let used = cpu_seconds(&[agent.pid()]) - before;
    (restarts, vec![used / IDLE_PERIOD.as_secs_f64() * 100.0])
}

pub(crate) fn measure(report: &mut Report) {
    let agent = Agent::start();
    agent.import_busybox();
    let create =
        "service create -q --name db --stop-grace-period 0s --mount dst=/data busybox sleep 9999";
    agent.must(&Vec::from_iter(create.split(' ')));
    let (empty_restarts, empty_cpu) = restarts_and_idle_cpu(&agent, report.runs);

    let name = agent.must(&["volume", "ls", "-q"]);
    let data = agent.dir().join("data/volumes").join(name.trim()).join("_data");
    (0..FILES).for_each(|number| drop(File::create(data.join(number.to_string())).unwrap()));
    let (restarts, cpu) = restarts_and_idle_cpu(&agent, report.runs);

    let what = "with 1,000,000 files in a volume";
    let baseline = "vs. an empty volume";
    report.add(
        &format!("task replacement {what}, ms; {baseline}"),
        restarts,
        Some(empty_restarts),
        "<= 1.1 x",
    );
    report.add(
        &format!("idle agent CPU {what}, % of a core; {baseline}"),
        cpu,
        Some(empty_cpu),
        "",
    );
}
