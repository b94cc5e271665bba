//! Compares image pull, push and unpack times with other tools, and measures memory use.

use std::fs;
use std::path::Path;
use std::process::Command;

use shoal_tests::bench_stats::{self, Report};
use shoal_tests::{Host, Registry};

use crate::docker::Docker;
use crate::image;
use crate::shoal::Shoal;

/// Runs all `images` benchmarks or the selected ones: `unpack`, `pull` and `push`.
pub(crate) fn measure(report: &mut Report, shoal: &Shoal, docker: Option<&Docker>) {
    let parts = ["unpack", "pull", "push"];
    let [unpack, pull, push] =
        parts.map(|part| crate::is_selected("images") || crate::is_selected(part));
    let is_pulled = pull || push;
    if !unpack && !is_pulled {
        return;
    }
    if !Registry::is_installed() {
        return println!("docker-registry is not installed; skipping image benchmarks");
    }
    let mut registry = Registry::new();
    // The unpack benchmark needs only one layer.
    let layers = if is_pulled { image::LAYERS } else { 1 };
    let (digest, megabytes) = image::put(&registry, "large", layers);
    let layer = registry.blob(registry.manifest(&digest)["layers"][0]["digest"].as_str().unwrap());
    if unpack {
        measure_unpack(report.runs, shoal, &layer);
    }
    if !is_pulled {
        return;
    }
    registry.serve(shoal.host());
    if let Some(docker) = docker {
        registry.serve(docker.host());
    }
    let name = format!("{}/large:latest", registry.address());
    if pull {
        measure_pulls(report, shoal, docker, &name, megabytes);
    }
    if push {
        // The image is not present yet if the pull benchmark was skipped.
        shoal.pull(&name);
        if let Some(docker) = docker {
            docker.pull(&name);
        }
        // Each push uses a new, empty registry, because existing blobs would be skipped.
        registry.stop();
        let label =
            format!("push of {megabytes} MB that were pulled (Shoal keeps the archives), s");
        measure_pushes(report, shoal, docker, &name, &label, &|_| {});
        let context = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
        let dir = context.path();
        assert!(
            Command::new("tar")
                .arg("-xzf")
                .arg(&layer)
                .arg("-C")
                .arg(dir)
                .status()
                .unwrap()
                .success()
        );
        let label = format!("push of a newly built layer of {} MB, s", image::LAYER_SIZE >> 20);
        measure_pushes(report, shoal, docker, &name, &label, &|run| {
            fs::write(dir.join("Dockerfile"), format!("FROM scratch\nCOPY . /{run}\n")).unwrap();
            let build = ["build", "-q", "-t", &name, dir.to_str().unwrap()];
            shoal.must(&build);
            if let Some(docker) = docker {
                docker.must(&build);
            }
        });
    }
}

/// Times `work` in seconds, after flushing earlier writes to disk.
fn seconds(work: impl FnOnce()) -> f64 {
    assert!(Command::new("sync").status().unwrap().success());
    bench_stats::seconds(work)
}

/// Measures pulls and leaves the image in the store.
fn measure_pulls(
    report: &mut Report,
    shoal: &Shoal,
    docker: Option<&Docker>,
    image: &str,
    megabytes: u64,
) {
    let (mut own, mut peer, mut memory) = (Vec::new(), Vec::new(), Vec::new());
    for run in 0..report.runs {
        if run > 0 {
            shoal.remove_image(image);
        }
        memory.push(shoal.growth_megabytes(|| own.push(seconds(|| shoal.pull(image)))));
        if let Some(docker) = docker {
            if run > 0 {
                docker.remove_image(image);
            }
            peer.push(seconds(|| docker.pull(image)));
        }
    }
    let name = format!("pull of {megabytes} MB in {} layers from loopback, s", image::LAYERS);
    report.add(&name, own, docker.map(|_| peer), "<= 0.5 x");
    report.add("memory growth during pull, MB", memory, None, "<= 64 MB");
}

fn measure_pushes(
    report: &mut Report,
    shoal: &Shoal,
    docker: Option<&Docker>,
    image: &str,
    label: &str,
    prepare: &dyn Fn(usize),
) {
    let to_empty_registry = |host: &Host, push: &dyn Fn()| {
        let mut registry = Registry::new();
        registry.serve(host);
        seconds(push)
    };
    let (mut own, mut peer) = (Vec::new(), Vec::new());
    for run in 0..report.runs {
        prepare(run);
        own.push(to_empty_registry(shoal.host(), &|| shoal.push(image)));
        if let Some(docker) = docker {
            peer.push(to_empty_registry(docker.host(), &|| {
                drop(docker.must(&["push", "-q", image]))
            }));
        }
    }
    report.add(label, own, docker.map(|_| peer), "<= 0.5 x");
}

/// Compares importing a layer (verify, extract, store and sync) with tar and pigz.
fn measure_unpack(runs: usize, shoal: &Shoal, layer: &Path) {
    let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
    let files = dir.path().join("files");
    let (mut own, mut peer) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        own.push(seconds(|| shoal.import(layer, "unpacked")));
        shoal.remove_image("unpacked");
        fs::create_dir(&files).unwrap();
        peer.push(seconds(|| {
            let mut tar = Command::new("tar");
            let tar = tar.args(["-I", "pigz", "-xf"]).arg(layer).arg("-C").arg(&files);
            assert!(tar.status().unwrap().success());
        }));
        fs::remove_dir_all(&files).unwrap();
    }
    let mut report = Report::with_peer(runs, "tar with pigz");
    let name = format!("unpack of a gzip layer of {} MB, s", image::LAYER_SIZE >> 20);
    report.add(&name, own, Some(peer), "");
    report.print();
}
