//! The memory and time that a manager needs to start after many deploys of a large config.

use std::fs;

use ring::rand::{SecureRandom as _, SystemRandom};
use shoal_tests::Agent;
use shoal_tests::bench_stats::{Report, peak_megabytes, seconds};

const DEPLOYS: usize = 400;
const CONFIG_BYTES: usize = 900_000;
const COMPOSE: &str = "services: {web: {image: busybox, configs: [large], deploy: {replicas: 0}}}
configs: {large: {file: config}}";

pub(crate) fn measure(report: &mut Report) {
    let mut agent = Agent::start();
    agent.import_busybox();
    let file = agent.file("compose.yml", COMPOSE);
    let mut config = vec![0; CONFIG_BYTES / 2];
    for _ in 0..DEPLOYS {
        SystemRandom::new().fill(&mut config).unwrap();
        fs::write(agent.dir().join("config"), hex::encode(&config)).unwrap();
        agent.must(&["stack", "deploy", "--detach", "-f", &file, "app"]);
    }

    let (mut memory, mut times) = (Vec::new(), Vec::new());
    for _ in 0..report.runs {
        agent.kill("-TERM");
        times.push(seconds(|| agent.restart()));
        assert!(agent.must(&["service", "ls"]).contains("app_web"));
        memory.push(peak_megabytes(agent.pid()));
    }
    let name = format!("a manager's start after {DEPLOYS} deploys of a 900 kB config");
    report.add(&format!("{name}: peak RSS, MB"), memory, None, "<= 150 MB");
    report.add(&format!("{name}: time, s"), times, None, "");
}
