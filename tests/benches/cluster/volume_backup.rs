//! Measures how long a backup stalls the clients of PostgreSQL, and compares a backup of unchanged
//! data with restic alone.

use shoal_tests::backup_lab::BackupLab;
use shoal_tests::bench_stats::{Report, seconds};

/// Default size of the table in MiB. Override with `SHOAL_BENCH_VOLUME_MB`.
const MEGABYTES: u64 = 512;

pub(crate) fn measure(runs: usize) {
    let megabytes = std::env::var("SHOAL_BENCH_VOLUME_MB").ok().and_then(|text| text.parse().ok());
    let megabytes = megabytes.unwrap_or(MEGABYTES);
    let mut report = Report::with_peer(runs, "restic alone");
    for (file_system, target) in [("ext4", "<= 3"), ("btrfs", "<= 1")] {
        let lab = BackupLab::start(file_system, megabytes);
        lab.restic(&["init"]);
        lab.restic(&["backup", "."]);
        lab.back_up();
        lab.limit_uplink();

        let pair = |_| (seconds(|| lab.back_up()), seconds(|| lab.restic(&["backup", "."])));
        let (own, alone): (Vec<f64>, Vec<f64>) = (0..runs).map(pair).unzip();
        let label = format!("{megabytes} MB PostgreSQL on {file_system}");
        report.add(&format!("{label}: unchanged backup, s"), own, Some(alone), "ratio <= 1.5");

        let stalls = (0..runs).map(|_| lab.longest_stall(|| lab.back_up()).as_secs_f64());
        report.add(&format!("{label}: longest client stall, s"), stalls.collect(), None, target);
    }
    report.print();
}
