//! The schedule: each step is an operation, a fault, or a fault during an operation.

use std::fmt;
use std::process::Command;
use std::thread::{self, sleep};
use std::time::Duration;

use shoal_fuzz::Random;
use shoal_tests::{Output, binary, until};

use super::{NEVER_KILLED, NODES, Soak};
use crate::data_safety::backups::ctl;

#[derive(Debug, Clone, Copy)]
enum Operation {
    Deploy,
    Drain,
    MoveVolume,
    Dump,
    StopAndBackUp,
    RotateKeys,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    KillAgent,
    RestartAgent,
    KillContainers,
    /// Loses everything that has not reached the node's disk.
    CutPower,
    Partition,
}

pub(super) struct Step {
    /// The operation, and the node to drain or to move the volume to.
    operation: Option<(Operation, &'static str)>,
    /// The fault, and the index of its node.
    fault: Option<(Fault, usize)>,
    /// Time from the start of the operation to the fault.
    delay: Duration,
    outage: Duration,
}

/// Returns an endless schedule. Each round has every combination once, in random order.
pub(super) fn schedule(mut random: Random) -> impl Iterator<Item = Step> {
    use Fault::{CutPower, KillAgent, KillContainers, Partition, RestartAgent};
    use Operation::{Deploy, Drain, Dump, MoveVolume, RotateKeys, StopAndBackUp};
    let mut round = Vec::new();
    std::iter::repeat_with(move || {
        if round.is_empty() {
            let faults = [KillAgent, RestartAgent, KillContainers, CutPower, Partition].map(Some);
            round.extend(faults.map(|fault| (None, fault)));
            for operation in [Deploy, Drain, MoveVolume, Dump, StopAndBackUp, RotateKeys] {
                round.push((Some(operation), None));
                round.extend(faults.map(|fault| (Some(operation), fault)));
            }
        }
        let (operation, fault) = round.swap_remove(random.below(round.len()));
        let spares_agent = matches!(fault, Some(KillContainers | Partition));
        let victims = (0..NODES.len()).filter(|node| spares_agent || !NEVER_KILLED.contains(node));
        Step {
            operation: operation.zip(Some(*random.pick(&NODES))),
            fault: fault.zip(Some(*random.pick(&victims.collect::<Vec<_>>()))),
            delay: Duration::from_millis(random.below(2_000) as u64),
            outage: Duration::from_millis(random.below(12_000) as u64),
        }
    })
}

impl Step {
    /// Runs the step. The operation may fail only during a fault, and must then succeed when it is
    /// repeated.
    pub(super) fn run(&self, soak: &mut Soak) {
        let Some((operation, node)) = self.operation else { return self.inject_fault(soak) };
        let line = match operation {
            Operation::Deploy => {
                soak.application.version += 1;
                soak.application.prepare_deploy()
            }
            Operation::Drain => format!("node drain {node} --move-volumes"),
            Operation::MoveVolume => format!("volume move app_data --to {node}"),
            Operation::Dump => "volume backup app_data".to_owned(),
            Operation::StopAndBackUp => "volume backup app_data --stop".to_owned(),
            Operation::RotateKeys => "cluster rotate-network-keys".to_owned(),
        };
        let host = format!("unix://{}", soak.manager().socket().display());
        let operate = || {
            let mut command = Command::new("timeout");
            command.arg("300").arg(binary("ctl")).args(["--host", &host]).args(line.split(' '));
            let output = Output::of(&mut command);
            assert_ne!(output.code, 124, "ctl {line} did not finish: {output:?}");
            output
        };
        let output = thread::scope(|scope| {
            let running = scope.spawn(operate);
            self.inject_fault(soak);
            running.join().unwrap()
        });
        let is_done = |output: &Output| output.code == 0 || output.stderr.contains("already on");
        if !is_done(&output) {
            assert!(self.fault.is_some(), "ctl {line} failed without a fault: {output:?}");
            eprintln!("        repeating after: {}", output.stderr.lines().last().unwrap_or(""));
            soak.cluster.wait_until_healthy();
            until(&format!("ctl {line} succeeds"), operate, is_done);
        }
        if matches!(operation, Operation::Drain) {
            // A task stops only when its replacement is ready.
            let tasks = || soak.cluster.tasks_per_node(soak.manager());
            until("the drained node is empty", tasks, |tasks| !tasks.contains_key(node));
            soak.converge();
            ctl(soak.manager(), 0, &format!("node update --availability active {node}"));
        }
    }

    fn inject_fault(&self, soak: &mut Soak) {
        let Some((fault, node)) = self.fault else { return };
        let (cluster, host) = (&mut soak.cluster, u8::try_from(node + 1).unwrap());
        let agent = cluster.managers.iter_mut().chain(&mut cluster.workers).nth(node).unwrap();
        sleep(self.delay);
        match fault {
            Fault::KillAgent | Fault::RestartAgent => {
                agent.kill(if fault == Fault::KillAgent { "-9" } else { "-TERM" });
                sleep(self.outage);
                agent.restart_worker();
            }
            Fault::KillContainers => {
                for container in agent.must(&["ps", "-q"]).lines() {
                    // The operation may have stopped the container already.
                    let pid = agent.ctl(&["inspect", "-f", "{{.State.Pid}}", container]).stdout;
                    // `ctl kill` would be a manual stop rather than a crash.
                    if !["", "0"].contains(&pid.trim()) {
                        let _ = agent.on_node("kill").args(["-9", pid.trim()]).output();
                    }
                }
            }
            Fault::CutPower => {
                // Unplug first, so that nothing is acknowledged after the disk has stopped.
                cluster.switch.plug(host, false);
                agent.power_off();
                sleep(self.outage);
                agent.host = cluster.switch.host(host);
                agent.host.announce();
                agent.restart_worker();
            }
            Fault::Partition => {
                cluster.switch.plug(host, false);
                sleep(self.outage);
                cluster.switch.plug(host, true);
            }
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.operation {
            Some((operation @ (Operation::Drain | Operation::MoveVolume), node)) => {
                write!(f, "{operation:?} {node}")?;
            }
            Some((operation, _)) => write!(f, "{operation:?}")?,
            None => f.write_str("No operation")?,
        }
        let Some((fault, node)) = self.fault else { return Ok(()) };
        write!(f, ", {fault:?} on {} after {:?} for {:?}", NODES[node], self.delay, self.outage)
    }
}
