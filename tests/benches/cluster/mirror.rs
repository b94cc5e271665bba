//! The failover time of a mirrored volume, and pgbench on it compared with plain DRBD.

use std::collections::BTreeMap;
use std::process::Stdio;

use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::percentile;
use shoal_tests::mirror_lab;

pub(crate) fn measure(runs: usize) {
    let mut command = mirror_lab::command("benchmark");
    command.env("SHOAL_BENCH_RUNS", runs.to_string()).stderr(Stdio::inherit());
    let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
    let samples = output.lines().find_map(|line| line.strip_prefix("samples: ")).expect(&output);
    let samples: BTreeMap<String, Vec<f64>> = serde_json::from_str(samples).unwrap();

    for (key, fault) in [("power", "power cut"), ("partition", "partition")] {
        let name = format!("PostgreSQL commits again after a {fault} (emulated)");
        println!("{name}: {:.1} s (target: 30 s plus recovery)", percentile(&samples[key], 50));
        Figure::lower("", &name, "s").shoal(&samples[key]).record();
    }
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
