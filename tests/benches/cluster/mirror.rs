//! The failover time of a mirrored volume, the cost of comparing its copies, and pgbench on it
//! compared with plain DRBD.

use std::collections::BTreeMap;
use std::process::Stdio;

use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::percentile;
use shoal_tests::mirror_lab;

/// The samples of each figure, by the name that `benchmark.py` gives it.
type Samples = BTreeMap<String, Vec<f64>>;

pub(crate) fn measure() {
    let mut command = mirror_lab::command("benchmark");
    command.stderr(Stdio::inherit());
    let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
    let samples = output.lines().find_map(|line| line.strip_prefix("samples: ")).expect(&output);
    let samples: Samples = serde_json::from_str(samples).unwrap();

    record_failovers(&samples);
    record_comparisons(&samples);
    record_pgbench(&samples);
}

fn record_failovers(samples: &Samples) {
    for (key, fault) in [("power", "power cut"), ("partition", "partition")] {
        let name = format!("PostgreSQL commits again after a {fault} (emulated)");
        println!("{name}: {:.1} s (target: 30 s plus recovery)", percentile(&samples[key], 50));
        Figure::lower("", &name, "s").shoal(&samples[key]).record();
    }
}

fn record_comparisons(samples: &Samples) {
    for (key, event) in [("clean_reboot", "clean reboot"), ("unclean_reboot", "power cut")] {
        let name = format!("A 512 MiB mirror is protected again after a {event} (emulated)");
        println!("{name}: {:.1} s", percentile(&samples[key], 50));
        Figure::lower("", &name, "s")
            .shoal(&samples[key])
            .note("From the start of the standby's agent. The volume is idle.")
            .record();
    }

    for (key, kind) in [("resync_traffic", "full resync"), ("verification_traffic", "verification")]
    {
        let name = format!("Traffic of a {kind} of equal copies");
        println!("{name}: {:.2}% of the volume (target: 5%)", percentile(&samples[key], 50));
        Figure::lower("", &name, "% of the volume")
            .shoal(&samples[key])
            .note("Ethernet frames in both directions, including the encryption.")
            .record();
    }
}

fn record_pgbench(samples: &Samples) {
    let (name, own, peer) = ("pgbench (emulated)", &samples["mirror"], &samples["plain"]);
    let ratio = percentile(own, 50) / percentile(peer, 50);
    println!("{name}: {ratio:.2} of plain DRBD (target: 0.9)");
    Figure::higher("", name, "transactions/s")
        .shoal(own)
        .peer("plain DRBD", peer)
        .peer("DRBD over the encrypted overlay", &samples["encrypted"])
        .note("Two QEMU guests with one emulated CPU each. Plain DRBD is not encrypted.")
        .record();
}
