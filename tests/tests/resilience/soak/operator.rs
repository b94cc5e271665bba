//! The operator's commands, and their effect on the model.
//!
//! A command may fail only during a fault or because of a second operator ([`overlap`]), and must
//! then succeed when it is repeated.

mod overlap;
mod releases;

use std::time::Duration;
use std::{fs, thread};

use shoal_tests::{Output, until};

use super::convergence::containers;
use super::data::{assert_copy_works, query};
use super::lab::{Lab, must};
use super::model::{Backup, Promise};
use super::step::{Operation, Step};
use super::{NEVER_KILLED, NODES, Soak};

/// Time for which a rebooting host is off.
const BOOT_TIME: Duration = Duration::from_secs(20);
/// Exceeds the delay of every alert about a service that is down.
const STOP_TIME: Duration = Duration::from_secs(95);

impl Soak {
    pub(super) fn perform(&mut self, step: &Step) -> Promise {
        (self.fault, self.is_deployer) = (step.fault, step.is_deployer);
        let promise = step.operation.map(|operation| self.operate(operation, step.choice));
        if let Some(fault) = self.fault.take() {
            fault.inject(&mut self.lab);
        }
        if step.fault.is_none() {
            // The commands wait for their result, so the cluster gets no time to catch up.
            let tasks = self.running_tasks().0;
            assert_eq!(tasks, self.model.tasks(), "the cluster runs what the operator asked for");
            if !self.model.is_stopped {
                self.assert_release_serves();
            }
        }
        promise.unwrap_or(Promise::SEAMLESS)
    }

    fn operate(&mut self, operation: Operation, choice: usize) -> Promise {
        let database = self.lab.database_node();
        let others = (0..NODES.len()).filter(|node| *node != database);
        match operation {
            Operation::Deploy => self.deploy(choice),
            Operation::BadDeploy => return self.deploy_broken_image(choice),
            Operation::Push => self.push(),
            Operation::BadPush => return self.push_broken_image(choice),
            Operation::Rollback => self.roll_back(choice),
            Operation::RotateSecret => self.rotate_secret(),
            Operation::Stop => {
                let pause = if self.fault.is_none() { STOP_TIME } else { Duration::ZERO };
                self.command("stack stop app");
                self.model.is_stopped = true;
                assert_eq!(self.running_tasks().0, [0, 0], "the stack has not stopped");
                thread::sleep(pause);
            }
            Operation::Start => {
                self.command("stack start app");
                self.model.is_stopped = false;
            }
            Operation::Scale => {
                let count = pick((1..=5).filter(|count| *count != self.model.replicas), choice);
                self.command(&format!("service scale app_web={count}"));
                self.model.replicas = count;
            }
            Operation::Drain => {
                let busy = self.lab.cluster.tasks_per_node(self.lab.manager());
                let has_web = |node: &usize| busy.len() < 2 || busy.contains_key(NODES[*node]);
                self.drain(pick(others.filter(has_web), choice), "");
            }
            Operation::DrainDatabase => {
                self.model.stale_copies += 1;
                self.drain(database, " --move-volumes");
                return Promise::STOPS_DATABASE;
            }
            Operation::Reboot => {
                let node =
                    pick((0..NODES.len()).filter(|index| !NEVER_KILLED.contains(index)), choice);
                self.reboot(node);
                let (fails_no_request, absent_node) = (node != database, Some(node));
                return Promise { fails_no_request, absent_node, ..Promise::SEAMLESS };
            }
            Operation::Move => {
                let target = pick(others, choice);
                let line = format!("volume move app_data --to {}", NODES[target]);
                // A move continues when its command loses the connection.
                self.command_unless(&line, |lab| lab.database_node() == target);
                assert_eq!(self.lab.database_node(), target, "the volume has not moved");
                self.model.stale_copies += 1;
                return Promise::STOPS_DATABASE;
            }
            Operation::Prune => {
                self.command("volume prune --all-nodes --force --filter stale=true");
                self.model.stale_copies = 0;
            }
            Operation::Backup => {
                let of_stack = self.is_deployer || choice.is_multiple_of(2);
                let before = self.running_tasks();
                self.back_up(if of_stack { "stack backup app" } else { "backup run" });
                // Only one of the three methods stops the database.
                if self.running_tasks() != before {
                    return Promise::STOPS_DATABASE;
                }
            }
            Operation::CloneStack => self.clone_stack(),
            Operation::Restore => {
                self.restore();
                return Promise::STOPS_DATABASE;
            }
            Operation::Overlap => return self.overlap(choice),
            Operation::Drill => self.drill(),
            Operation::RotateKeys => self.command("cluster rotate-network-keys"),
        }
        Promise::SEAMLESS
    }

    /// Runs a command once, during the step's fault if that is still to come.
    fn attempt(&mut self, line: &str) -> Output {
        let running = thread::spawn(self.lab.ctl(self.is_deployer, line));
        if let Some(fault) = self.fault.take() {
            fault.inject(&mut self.lab);
            self.lab.cluster.wait_until_healthy();
        }
        running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn command(&mut self, line: &str) {
        self.command_unless(line, |_| false);
    }

    /// Runs a command. If the fault makes it fail, repeats it until it succeeds or `is_done`.
    fn command_unless(&mut self, line: &str, is_done: impl Fn(&Lab) -> bool) {
        let has_fault = self.fault.is_some();
        let Output { code, stdout, stderr } = self.attempt(line);
        if code != 0 {
            assert!(has_fault, "ctl {line} failed without a fault\n{stdout}{stderr}");
            eprintln!("        repeating after: {}", stderr.lines().last().unwrap_or_default());
            let repeat = || (!is_done(&self.lab)).then(self.lab.ctl(self.is_deployer, line));
            let succeeded = |output: &Option<Output>| output.iter().all(|output| output.code == 0);
            until(&format!("ctl {line} succeeds"), repeat, succeeded);
        }
    }

    /// Runs the commands that precede the step's main command, and therefore its fault.
    fn prepare(&mut self, work: impl FnOnce(&mut Self)) {
        let fault = self.fault.take();
        work(self);
        self.fault = fault;
    }

    pub(super) fn create_stack(&mut self) {
        self.lab.write_project(0, "");
        self.lab.repository.commit("Create the application", &[]);
        let (url, grants) = (&self.lab.repository.url, self.lab.grants());
        self.command(&format!("stack deploy --git {url} --poll-interval 10s {grants} app"));
        self.command("service scale app_web=3");
        (self.model.replicas, self.model.follows_git) = (3, true);
    }

    /// Starts the client and takes the first backup.
    pub(super) fn go_live(&mut self) {
        self.model.deployed(self.lab.stack().revision, self.model.release);
        query(self.lab.manager(), "app", "create table writes (key text primary key)");
        self.lab.start_client();
        self.converge();
        self.back_up("backup run");
    }

    pub(super) fn set_backup_policy(&self) {
        let repository = self.lab.path("backups");
        let line = format!("backup policy set {repository} --schedule @yearly --keep last=1");
        fs::write(self.lab.path("recovery-key"), must(self.lab.manager(), &line)).unwrap();
    }

    pub(super) fn remove_stack(&self) {
        must(self.lab.manager(), "stack rm --volumes --force app");
        self.wait_for_containers([0, 0]);
    }

    fn drain(&mut self, node: usize, options: &str) {
        let has_fault = self.fault.is_some();
        self.command(&format!("node drain {}{options}", NODES[node]));
        if has_fault {
            self.converge();
        }
        assert!(containers(self.lab.agent(node)).is_empty(), "the drained node runs containers");
        self.command(&format!("node update --availability active {}", NODES[node]));
    }

    fn reboot(&mut self, node: usize) {
        let agent = self.lab.agent(node);
        agent.kill("-PWR");
        let _ = agent.host.run("sync", &["-f", agent.dir().join("data").to_str().unwrap()]);
        agent.power_off();
        thread::sleep(BOOT_TIME);
        self.lab.boot(node);
        self.converge();
    }

    fn back_up(&mut self, line: &str) {
        let writes = self.lab.journal.acknowledged().len();
        self.command(line);
        let (release, is_stopped) = (self.model.release, self.model.is_stopped);
        self.model.backup = Backup { release, is_stopped, writes };
    }

    fn clone_stack(&mut self) {
        const REMOVE: &str = "stack rm --volumes --force copy";
        let (keys, has_fault) = (self.lab.journal.acknowledged(), self.fault.is_some());
        self.command_unless("stack clone app copy --start", |lab| {
            // A clone that failed has to be removed before the next attempt.
            lab.ctl(false, REMOVE)();
            false
        });
        if has_fault {
            // The fault may have struck after the command.
            let expected = self.model.replicas + 1;
            until(
                "the clone runs",
                || self.lab.manager().running("copy"),
                |all| all.len() == expected,
            );
        }
        assert_copy_works(self.lab.manager(), "copy", &keys, self.model.release);
        self.command(REMOVE);
    }

    /// Replaces the stack with its own backup. The stack stops first, so the backup has every write.
    fn restore(&mut self) {
        self.prepare(|soak| {
            soak.command("stack stop app");
            soak.model.is_stopped = true;
            soak.back_up("stack backup app");
        });
        let replaced = self.lab.volume().copy_id;
        // Restoring twice would discard the writes in between.
        self.command_unless("stack restore app --force", |lab| lab.volume().copy_id != replaced);
        assert_ne!(self.lab.volume().copy_id, replaced, "the volume was not restored");
        (self.model.is_stopped, self.model.follows_git) = (false, false);
        self.model.stale_copies += 1;
    }
}

fn pick(candidates: impl Iterator<Item = usize> + Clone, choice: usize) -> usize {
    candidates.cycle().nth(choice).unwrap()
}
