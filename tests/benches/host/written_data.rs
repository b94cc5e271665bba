//! The cost of knowing which volumes hold data, for a volume with 100,000 files.

use std::fs::File;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use shoal_tests::Agent;
use shoal_tests::bench_stats::{Report, cpu_seconds, seconds};

const FILES: usize = 100_000;
/// The kernel counts CPU time in ticks of 10 ms, and an idle agent uses few of them.
const IDLE_PERIOD: Duration = Duration::from_secs(15);
/// Time for the agent to finish the work that follows a task's replacement.
const SETTLE_PERIOD: Duration = Duration::from_secs(5);

/// The measurements for one state of the volume.
struct Samples {
    /// The time of each replacement of the task, in milliseconds.
    replacements: Vec<f64>,
    /// The agent's mean CPU time per replacement, in milliseconds.
    replacement_cpu: f64,
    /// The idle agent's share of a core, in percent.
    idle_cpu: f64,
}

impl Samples {
    fn take(agent: &Agent, runs: usize) -> Self {
        // Otherwise, the agent's own syncs would wait for the benchmark's files.
        assert!(Command::new("sync").arg("-f").arg(agent.dir()).status().unwrap().success());
        let update = ["service", "update", "-q", "--force", "--update-monitor", "0s", "db"];
        let replace = |_| seconds(|| drop(agent.must(&update))) * 1000.0;
        let used = || cpu_seconds(&[agent.pid()]);

        let at_start = used();
        let replacements: Vec<f64> = (0..runs * 4).map(replace).collect();
        sleep(SETTLE_PERIOD);
        let when_idle = used();
        sleep(IDLE_PERIOD);

        Self {
            replacement_cpu: (when_idle - at_start) * 1000.0 / replacements.len() as f64,
            idle_cpu: (used() - when_idle) / IDLE_PERIOD.as_secs_f64() * 100.0,
            replacements,
        }
    }
}

pub(crate) fn measure(report: &mut Report) {
    let agent = Agent::start();
    agent.import_busybox();
    let create =
        "service create -q --name db --stop-grace-period 0s --mount dst=/data busybox sleep 9999";
    agent.must(&Vec::from_iter(create.split(' ')));
    let empty = Samples::take(&agent, report.runs);

    let name = agent.must(&["volume", "ls", "-q"]);
    let data = agent.dir().join("data/volumes").join(name.trim()).join("_data");
    (0..FILES).for_each(|number| drop(File::create(data.join(number.to_string())).unwrap()));
    let full = Samples::take(&agent, report.runs);
    // The replacements must have mounted the files.
    agent.must(&["exec", "db", "test", "-e", &format!("/data/{}", FILES - 1)]);

    let mut add = |what: &str, unit: &str, own, baseline, target| {
        let name = format!("{what} with 100,000 files in a volume, {unit}; vs. an empty volume");
        report.add(&name, own, Some(baseline), target);
    };
    add("task replacement", "ms", full.replacements, empty.replacements, "<= 1.1 x");
    let [own, baseline] = [full.replacement_cpu, empty.replacement_cpu].map(|mean| vec![mean]);
    add("agent CPU per task replacement", "ms", own, baseline, "");
    add("idle agent CPU", "% of a core", vec![full.idle_cpu], vec![empty.idle_cpu], "");
}
