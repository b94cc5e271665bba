//! Compares the cost of publishing one port with that of a large range.

use shoal_tests::bench_stats::{Report, seconds};

use crate::shoal::Shoal;

pub(crate) fn measure(report: &mut Report, shoal: &Shoal) {
    let agent = shoal.manager();
    for (size, ports) in [("1 port", "10000"), ("10,001 ports", "10000-20000")] {
        let service = "image: busybox, command: sleep 1000, stop_grace_period: 0s";
        let project =
            format!("services:\n  media: {{{service}, ports: ['{ports}:{ports}/udp']}}\n");
        let file = agent.file("range.yml", &project);
        let mut steps = [
            ("deploy", vec!["stack", "deploy", "-f", &file, "range"], Vec::new()),
            ("unrelated run", vec!["run", "--rm", "busybox", "true"], Vec::new()),
            ("stack rm", vec!["stack", "rm", "range"], Vec::new()),
        ];
        for _ in 0..report.runs {
            for (_, command, times) in &mut steps {
                times.push(seconds(|| drop(agent.must(command))));
            }
        }
        for (step, _, times) in steps {
            report.add(&format!("{size}: {step}, s"), times, None, "");
        }
    }
}
