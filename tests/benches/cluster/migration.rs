//! Compares the downtime of `ctl migrate` with that of a restart under Docker. The downtime is the
//! longest gap between two rows that PostgreSQL acknowledges to a remote client.

use shoal_tests::bench_stats::Report;
use shoal_tests::migration_lab::MigrationLab;

/// The contents of the volume, and the commands that create them.
const VOLUMES: [(&str, &str); 2] = [
    ("one changed file", "head -c 1073741824 /dev/urandom >large"),
    (
        "100,000 files",
        "rm large; python3 -c 'import os\nfor n in range(100000): \
         open(str(n), \"wb\").write(os.urandom(10738))'",
    ),
];

pub(crate) fn measure(runs: usize) {
    let Some(lab) = MigrationLab::start() else { return };
    let mut report = Report::with_peer(runs, "a restart under Docker");
    for (contents, script) in VOLUMES {
        lab.compose(&["exec", "-T", "-w", "/anonymous", "witness", "sh", "-ec", script]);
        rustix::fs::sync();
        let (mut migrations, mut restarts) = (Vec::new(), Vec::new());
        for _ in 0..runs {
            restarts.push(downtime(&lab, || {
                lab.compose(&["stop"]);
                lab.compose(&["start"]);
            }));
            migrations.push(downtime(&lab, || drop(lab.migrate(&["--overwrite"]))));
            lab.migrate(&["--undo"]);
            lab.assert_served_by("docker");
        }
        let extra = migrations.iter().zip(&restarts).map(|(own, restart)| own - restart).collect();
        report.add(&format!("downtime with 1 GB in {contents}, s"), migrations, Some(restarts), "");
        report.add(&format!("additional downtime with 1 GB in {contents}, s"), extra, None, "<= 5");
    }
    report.print();
}

/// Returns the longest interruption of the writes during `work`, in seconds.
fn downtime(lab: &MigrationLab, work: impl FnOnce()) -> f64 {
    let last = lab.acknowledged().len() - 1;
    work();
    lab.acknowledged()[last..].windows(2).map(|rows| rows[1].1 - rows[0].1).fold(0.0, f64::max)
}
