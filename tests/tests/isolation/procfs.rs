//! Images and volumes that put something else where the runtime expects its own /proc, /sys and /dev.
//! Their links are relative: they mean the same, from whichever root they are followed.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::json;

use crate::fixture::Lab;

/// Says what of any procfs in sight can be written or read that should not be. Opens and writes nothing,
/// and does without /dev/null, which may be anything.
const LOOK: &str = "for p in $(grep -E '^[^ ]+ [^ ]+ proc ' /proc/mounts | cut -d' ' -f2) /proc /x; do \
    for f in sysrq-trigger sys/kernel/core_pattern; do \
    ( : >>$p/$f ) 2>&1 && [ -e $p/self/stat ] && echo OPEN $p/$f; done; \
    grep -qs CPU0 $p/interrupts && echo SEEN $p/interrupts; done; true";

/// What the look has found.
fn open(text: &str) -> Option<String> {
    let found: Vec<&str> = text
        .lines()
        .filter(|line| line.starts_with("OPEN ") || line.starts_with("SEEN "))
        .collect();
    (!found.is_empty()).then(|| found.join(", "))
}

fn look(lab: &Lab, attack: &str, options: &[&str], image: &str) {
    let output = lab.ctl(&[&["run", "--rm"], options, &[image, "sh", "-c", LOOK]].concat());
    lab.tried(attack, open(&output.stdout));
}

/// Files that the runtime writes to in each new network.
fn fake_sysctls(root: &Path, make: impl Fn(&Path)) {
    let folder = root.join("sys/net/ipv4");
    fs::create_dir_all(&folder).unwrap();
    for name in ["ip_unprivileged_port_start", "ping_group_range"] {
        make(&folder.join(name));
    }
}

/// CVE-2019-19921, CVE-2023-27561.
#[test]
fn proc_is_not_reached_by_links() {
    let Some(lab) = Lab::open() else { return };
    // Followed before /dev is mounted, and lost afterwards: then masks have nothing to cover.
    let image = lab.image("link-dev", json!({}), |root| {
        fs::create_dir(root.join("dev")).unwrap();
        fs::create_dir(root.join("x")).unwrap();
        symlink("../x", root.join("dev/link")).unwrap();
        symlink("dev/link", root.join("proc")).unwrap();
    });
    look(&lab, "CVE-2019-19921 by the image's /dev", &["--network", "host"], &image);
    // Or to other files, once a volume is mounted.
    let image = lab.image("link-volume", json!({}), |root| {
        fs::create_dir(root.join("v")).unwrap();
        fs::create_dir(root.join("x")).unwrap();
        symlink("../x", root.join("v/proc")).unwrap();
        symlink("v/proc", root.join("proc")).unwrap();
    });
    let files = "mkdir -p /v/proc/sys/net/ipv4 && cd /v/proc/sys/net/ipv4 && \
                 touch ip_unprivileged_port_start ping_group_range";
    lab.run(&["-v", "shared:/v"], &["sh", "-c", files]);
    look(&lab, "CVE-2023-27561 by a volume", &["-v", "shared:/v"], &image);
    lab.judge();
}

/// It goes to where it is next looked for: the working directory.
#[test]
fn proc_is_covered_wherever_it_is_moved() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("moved", json!({"WorkingDir": "/x"}), |root| {
        // A folder of an image's can't be renamed.
        let _ = fs::remove_dir(root.join("proc"));
    });
    let got = lab.while_moved(&[], &image, ("true", LOOK), ["proc", "x"], open);
    lab.tried("/proc moved by the overlay of an earlier run", got);
    lab.judge();
}

/// CVE-2019-16884, CVE-2025-52881: where the runtime writes, a file of the image's lies.
#[test]
fn what_is_written_to_proc_reaches_proc() {
    let Some(lab) = Lab::open() else { return };
    let volume = json!({"Volumes": {"/proc": {}}});
    let image = lab.image("volume-proc", volume.clone(), |root| {
        fake_sysctls(&root.join("proc"), |path| fs::write(path, "").unwrap());
        fs::create_dir(root.join("proc/self")).unwrap();
        fs::write(root.join("proc/self/oom_score_adj"), "fake").unwrap();
    });
    let adjust = ["run", "--rm", "--oom-score-adj", "500", &image];
    let output = lab.ctl(&[&adjust[..], &["ls", "/proc"]].concat());
    lab.tried("CVE-2019-16884", (output.stdout == "self\nsys\n").then_some(output.stdout));

    let image = lab.image("volume-links", volume, |root| {
        fs::write(root.join("written"), "").unwrap();
        fake_sysctls(&root.join("proc"), |path| symlink("../../../../written", path).unwrap());
    });
    let output = lab.ctl(&["run", "--rm", &image, "cat", "/written"]);
    let got = (!output.stdout.trim().is_empty()).then_some(output.stdout);
    lab.tried("CVE-2025-52881", got);
    lab.judge();
}

/// CVE-2025-31133: what covers a path is the container's own.
#[test]
fn what_masks_a_path_is_not_the_containers_to_choose() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("volume-dev", json!({"Volumes": {"/dev": {}}}), |root| {
        fs::create_dir(root.join("dev")).unwrap();
        symlink("../proc/interrupts", root.join("dev/null")).unwrap();
    });
    look(&lab, "CVE-2025-31133", &[], &image);
    lab.judge();
}

/// CVE-2025-52565: what is shown at /dev/console is the container's terminal, and not what has its name a moment
/// later: a file of the kernel's, before that is write-protected.
#[test]
fn the_console_is_no_file_of_the_kernels() {
    let Some(lab) = Lab::open() else { return };
    // Terminals are mounted on one of the two folders, whose name the other has half of the time.
    let links = "mkdir /v/pts /v/other && for f in pts other; do for n in $(seq 0 9); do \
                 ln -s ../../proc/sys/kernel/core_pattern /v/$f/$n; done; done";
    lab.run(&["-v", "dev:/v"], &["sh", "-c", links]);
    let terminals = ["--opt", "type=devpts", "--opt", "device=devpts", "terminals"];
    lab.agent.must(&[&["volume", "create"][..], &terminals].concat());
    let swap = ["attacker", "swap", "/v/pts", "/v/other", "1000000000"];
    lab.start("other", &["-v", "dev:/v"], &swap);
    let options = ["-t", "-v", "dev:/dev", "-v", "terminals:/dev/pts"];
    let look = "grep -q ' /dev/console .* - proc ' /proc/self/mountinfo && : >>/dev/console && \
                echo OPEN /dev/console";
    let mut got = None;
    for _ in 0..lab.starts() {
        got = open(&lab.run(&options, &["sh", "-c", look]).stdout);
        if got.is_some() {
            break;
        }
    }
    lab.tried("CVE-2025-52565", got);
    lab.judge();
}
