//! The time from a new task's opening its port to its first request, in a `start-first` update of a
//! routed service without a health check.
//!
//! The figure includes the update of the ingress, so it is an upper bound for what readiness adds.

use shoal_tests::bench_stats::Report;
use shoal_tests::{Agent, Output};

const PROGRAM: &str = include_str!("readiness.py");
/// Seconds before each new task opens its port. Slow starts show whether the detection backs off.
const STARTUP_TIMES: [f64; 6] = [0.1, 0.4, 0.9, 2.3, 4.7, 11.0];

pub(crate) fn measure(report: &mut Report) {
    let agent = Agent::start();
    agent.import_packed("python");
    let program = agent.file("readiness.py", PROGRAM);
    agent.must(&["stack", "deploy", "-f", &compose_file(&agent, 0.0), "ready"]);

    let mut delays = Vec::new();
    for startup in STARTUP_TIMES {
        let file = compose_file(&agent, startup);
        let mut client = agent.host.command("python3");
        client.args([&program, "request", &startup.to_string(), agent.host.address()]);

        let output = std::thread::scope(|scope| {
            scope.spawn(|| agent.must(&["stack", "deploy", "-f", &file, "ready"]));
            Output::of(&mut client)
        });
        assert_eq!(output.code, 0, "{output:?}");
        delays.push(output.stdout.trim().parse::<f64>().unwrap());
    }

    report.add("port opened -> first request, ms", delays, None, "<= 100 ms");
    agent.must(&["stack", "rm", "ready"]);
}

fn compose_file(agent: &Agent, startup: f64) -> String {
    let text = format!(
        "configs: {{app: {{file: readiness.py}}}}
services:
  web:
    image: python
    command: python3 -S /app serve {startup}
    configs: [app]
    stop_grace_period: 0s
    deploy: {{update_config: {{order: start-first, monitor: 1ms}}}}
    x-shoal-ingress: {{host: ready.lan, port: 8000, tls: none}}
"
    );
    agent.file("ready.yml", &text)
}
