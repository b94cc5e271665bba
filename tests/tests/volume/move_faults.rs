//! Faults at every step of a volume move.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use shoal_tests::{Agent, TestCluster, binary, serial_guard, skip, until};

use super::moves::{
    assert_moved, assert_refused, data, deploy_writer, log, must, wait_for_cleanup, wait_for_writes,
};

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Phase {
    Online,
    Stopping,
    Offline,
    Committed,
}

/// A `ctl volume move` whose progress the test controls.
struct Move {
    ctl: Child,
    output: PathBuf,
}

impl Move {
    /// Starts a move to the other worker and stalls it in `phase`.
    fn stall(cluster: &TestCluster, via: &Agent, from: usize, phase: Phase) -> Self {
        let (source, target) = (&cluster.workers[from], &cluster.workers[1 - from]);
        fs::write(data(source, "gate"), "").unwrap();
        signal("-STOP", target.pid());
        let output = via.dir().join("move.log");
        let mut ctl = Command::new(binary("ctl"));
        ctl.arg("--host").arg(format!("unix://{}", via.socket().display()));
        ctl.args(["volume", "move", "app_data", "--to", ["w2", "w1"][from]]);
        let ctl = ctl.stdout(Stdio::null()).stderr(File::create(&output).unwrap()).spawn().unwrap();
        let moving = Self { ctl, output };
        moving.wait_for("Copying app_data");
        if phase >= Phase::Stopping {
            signal("-CONT", target.pid());
            moving.wait_for("Stopping app_db");
        }
        if phase >= Phase::Offline {
            signal("-STOP", target.pid());
            fs::remove_file(data(source, "gate")).unwrap();
            moving.wait_for("remaining changes");
        }
        if phase >= Phase::Committed {
            set_immutable(target, "+i");
            signal("-CONT", target.pid());
            moving.wait_for("Committed; retrying");
        }
        moving
    }

    fn wait_for(&self, text: &str) {
        until(text, || fs::read_to_string(&self.output).unwrap(), |output| output.contains(text));
    }

    /// Lets the move continue and checks that no write was lost. Returns the volume's worker.
    fn finish(mut self, cluster: &TestCluster, from: usize) -> usize {
        let (source, target) = (&cluster.workers[from], &cluster.workers[1 - from]);
        let before = log(source);
        let _ = fs::remove_file(data(source, "gate"));
        set_immutable(target, "-i");
        signal("-CONT", target.pid());
        let has_moved = self.ctl.wait().unwrap().success();
        if has_moved {
            assert_moved(source, target);
        } else {
            self.wait_for("no data was changed");
            wait_for_writes(source);
            assert!(log(source).starts_with(&before));
        }
        wait_for_cleanup(target);
        let current = if has_moved { 1 - from } else { from };
        let other = &cluster.workers[1 - current];
        assert_eq!(must(other, "ps -q"), "");
        let inspect = || other.ctl(&["volume", "export", "app_data"]).code;
        until("the other worker has no current copy", inspect, |code| *code != 0);
        current
    }
}

fn signal(name: &str, pid: u32) {
    assert!(Command::new("kill").args([name, &pid.to_string()]).status().unwrap().success());
}

/// Controls whether the agent can rename a staged copy into place.
fn set_immutable(agent: &Agent, flag: &str) {
    let volumes = agent.dir().join("data/volumes");
    assert!(Command::new("chattr").arg(flag).arg(volumes).status().unwrap().success());
}

fn start(managers: u8) -> TestCluster {
    let cluster = TestCluster::with_separate_files(managers, 2);
    // A stalled agent must not count as down.
    must(&cluster.managers[0], "cluster update --node-down-after 60s --fencing-lease 120s");
    deploy_writer(&cluster);
    cluster
}

#[test]
#[ignore = "make acceptance"]
fn killing_any_node_at_any_step_leaves_one_current_copy() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let (mut cluster, mut from) = (start(3), 0);
    for phase in [Phase::Online, Phase::Stopping, Phase::Offline, Phase::Committed] {
        for victim in ["source", "target", "leader"] {
            cluster.wait_until_healthy();
            let leader =
                until("a leader", || cluster.leader(&cluster.managers[0]), Option::is_some)
                    .unwrap();
            let moving = Move::stall(&cluster, &cluster.managers[(leader + 1) % 3], from, phase);
            let agent = match victim {
                "source" => &mut cluster.workers[from],
                "target" => &mut cluster.workers[1 - from],
                _ => &mut cluster.managers[leader],
            };
            agent.kill("-9");
            agent.restart_worker();
            let current = moving.finish(&cluster, from);
            let may_abandon =
                victim == "target" && matches!(phase, Phase::Stopping | Phase::Offline);
            assert!(current != from || may_abandon, "killed the {victim} in {phase:?}");
            from = current;
        }
    }
}

#[test]
#[ignore = "make acceptance"]
fn move_waits_for_a_restarted_source_to_reach_a_manager() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = start(1);
    let moving = Move::stall(&cluster, &cluster.managers[0], 0, Phase::Offline);
    let set_route = |source: &Agent, action| {
        let args = ["route", action, "blackhole", cluster.managers[0].host.address()];
        assert!(source.host.command("ip").args(args).status().unwrap().success());
    };
    cluster.workers[0].kill("-9");
    set_route(&cluster.workers[0], "add");
    cluster.workers[0].restart_worker();
    signal("-CONT", cluster.workers[1].pid());
    // Nothing shows that the source has refused the target.
    sleep(Duration::from_secs(2));
    set_route(&cluster.workers[0], "del");
    assert_eq!(moving.finish(&cluster, 0), 1);
}

#[test]
#[ignore = "make acceptance"]
fn canceling_or_losing_the_target_restarts_the_service_on_the_source() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = start(1);
    let m1 = &cluster.managers[0];
    let moving = Move::stall(&cluster, m1, 0, Phase::Stopping);
    signal("-INT", moving.ctl.id());
    moving.wait_for("canceled");
    assert_eq!(moving.finish(&cluster, 0), 0);

    let moving = Move::stall(&cluster, m1, 0, Phase::Offline);
    assert_refused(&cluster.workers[0], "run --rm -v app_data:/data busybox true", "move");
    must(m1, "volume cancel app_wal");
    assert_eq!(moving.finish(&cluster, 0), 0);

    let moving = Move::stall(&cluster, m1, 0, Phase::Committed);
    assert_refused(m1, "volume cancel app_data", "cannot be canceled");
    assert_eq!(moving.finish(&cluster, 0), 1);

    let moving = Move::stall(&cluster, m1, 1, Phase::Offline);
    must(m1, "cluster update --node-down-after 5s");
    moving.wait_for("node w1 is down");
    assert_eq!(moving.finish(&cluster, 1), 1);
}

#[test]
#[ignore = "make acceptance"]
fn full_target_disk_leaves_the_service_running() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start_prepared(1, 2, &[], |agent| agent.limit_data("256m"));
    let (m1, w1, w2) = (&cluster.managers[0], &cluster.workers[0], &cluster.workers[1]);
    deploy_writer(&cluster);
    let filler = w2.dir().join("data/filler");
    fs::write(&filler, vec![1; 190 << 20]).unwrap();
    fs::write(data(w1, "large"), vec![1; 80 << 20]).unwrap();
    assert_refused(m1, "volume move app_data --to w2", "not enough disk space");
    wait_for_writes(w1);
    assert!(!log(w1).contains("stop"));
    wait_for_cleanup(w2);

    fs::remove_file(filler).unwrap();
    let retry = || m1.ctl(&["volume", "move", "app_data", "--to", "w2"]);
    until("the target accepts the volume", retry, |output| output.code == 0);
    assert_moved(w1, w2);
}
