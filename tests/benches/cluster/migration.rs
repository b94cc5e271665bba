//! Compares the downtime of `ctl migrate` with that of a restart under Docker. The downtime is the
//! longest gap between two rows that PostgreSQL acknowledges to a remote client.

use shoal_tests::bench_stats::Report;
use shoal_tests::migration_lab::MigrationLab;

/// Writes 1 GiB in 10,000 files.
const FILL_SCRIPT: &str =
    "import os\nfor n in range(10000): open(str(n), 'wb').write(os.urandom(107374))";

pub(crate) fn measure(runs: usize) {
    let Some(lab) = MigrationLab::start() else { return };
    lab.compose(&["exec", "-T", "-w", "/anonymous", "witness", "python3", "-c", FILL_SCRIPT]);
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

    let mut report = Report::with_peer(runs, "a restart under Docker");
    let name = "downtime with 1 GB in 10,000 files, s";
    report.add(name, migrations, Some(restarts), "<= 5 s longer");
    report.print();
}

/// Returns the longest interruption of the writes during `work`, in seconds.
fn downtime(lab: &MigrationLab, work: impl FnOnce()) -> f64 {
    let last = lab.acknowledged().len() - 1;
    work();
    lab.acknowledged()[last..].windows(2).map(|rows| rows[1].1 - rows[0].1).fold(0.0, f64::max)
}
