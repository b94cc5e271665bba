//! Time from `run` until a real rsyslog has written all of a container's lines, over TCP.

use shoal_tests::Rsyslog;
use shoal_tests::bench_stats::{Report, seconds, wait};

use crate::docker::Docker;
use crate::shoal::Shoal;

/// Number of lines per run. Override with `SHOAL_BENCH_LINES`.
const LINES: u64 = 500_000;
const LINE_LEN: usize = 100;

pub(crate) fn measure(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    let lines = std::env::var("SHOAL_BENCH_LINES").map_or(LINES, |text| text.parse().unwrap());
    let archive = shoal.import_busybox();
    if let Some(docker) = docker {
        docker.must(&["import", &archive, "busybox"]);
    }
    let (mut own, mut peer) = (Vec::new(), Vec::new());
    for _ in 0..report.runs {
        own.push(ship(&Rsyslog::start(shoal.host()), lines, |args| shoal.must(args)));
        if let Some(docker) = docker {
            peer.push(ship(&Rsyslog::start(docker.host()), lines, |args| docker.must(args)));
        }
    }
    report.add(&format!("ship {lines} lines to syslog, s"), own, docker.map(|_| peer), "<= 1 x");
}

fn ship(rsyslog: &Rsyslog, lines: u64, cli: impl Fn(&[&str]) -> String) -> f64 {
    let script = format!("yes {} | head -n {lines}", "x".repeat(LINE_LEN));
    // Both keep a local copy of five files of 20 MB, which is Docker's default.
    let run = "run -d --rm --network none --log-driver syslog --log-opt cache-max-file=5";
    let mut args = Vec::from_iter(run.split(' '));
    args.extend(["--log-opt", "tag=bench", "--log-opt", Rsyslog::TCP]);
    args.extend(["busybox", "sh", "-c", &script]);
    let bytes = lines * ("daemon.info \n".len() + LINE_LEN) as u64;
    seconds(|| {
        cli(&args);
        wait("rsyslog has every line", || rsyslog.bytes("bench") >= bytes);
    })
}
