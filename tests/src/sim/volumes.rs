//! Checks that no task starts on empty, stale or another slot's data under random scaling, drains,
//! moves, node removals, cluster restores, partitions and disk failures.
//!
//! It runs the real store, control loops and operator commands, without Raft. [`host`] models the
//! nodes and their disks, and [`ledger`] knows where the data is without looking at any record.

mod host;
mod ledger;
mod moves;
mod operator;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use shoal_core::clock_random::Context;
use shoal_core::control_loops::Control;
use shoal_core::orchestrator;
use shoal_core::store::{Change, Changes, Store};

use super::Rng;
use host::Host;
use ledger::Ledger;

const HOSTS: usize = 4;
/// Number of steps with faults and operator commands.
const STEPS: usize = 250;
/// Number of steps within which a cluster without faults must converge.
const MAX_SETTLE_STEPS: usize = 60;
const STEP_DURATION: Duration = Duration::from_secs(20);

struct Simulation {
    rng: Rng,
    uptime: Duration,
    store: Store,
    control: Control,
    hosts: Vec<Host>,
    ledger: Ledger,
    /// The copies that moves have made, by operation ID.
    staged: BTreeMap<String, moves::StagedCopy>,
    backup: Option<operator::Backup>,
    /// Whether a restore or a disk failure may leave tasks waiting for the operator.
    needs_repair: bool,
}

/// Runs the scenario that `seed` determines.
///
/// # Panics
///
/// Panics if a task starts on the wrong data, or the services do not recover.
pub fn run(seed: u64) {
    let store = Store::default();
    let mut sim = Simulation {
        rng: Rng(seed),
        uptime: Duration::ZERO,
        control: Control::new(&store),
        store,
        hosts: (0..HOSTS).map(Host::new).collect(),
        ledger: Ledger::default(),
        staged: BTreeMap::new(),
        backup: None,
        needs_repair: false,
    };
    (0..HOSTS).for_each(|host| sim.join(host));
    for _ in 0..STEPS {
        if sim.rng.chance(35) {
            sim.act();
        }
        sim.step();
    }
    sim.heal();
    if !sim.settle() && sim.needs_repair {
        sim.repair();
    }
    let has_settled = sim.settle();
    let waiting = sim.store.tasks().filter(|task| task.is_live()).map(|task| {
        format!("{}.{} {}: {}", task.service_name, task.slot, task.state(), task.status_text())
    });
    assert!(has_settled, "seed {seed}: {:#?}\n{}", Vec::from_iter(waiting), sim.ledger.history());
}

impl Simulation {
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000) + self.uptime
    }

    fn commit(&mut self, changes: Vec<Change>) {
        let events = self.store.apply(self.store.version() + 1, changes);
        self.control.observe(&self.store, &events.expect("the changes should not conflict"));
    }

    /// Commits the changes of `decide` unless it returns `None`. Returns whether it has committed.
    fn change<T>(
        &mut self,
        decide: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> Option<T>,
    ) -> bool {
        let (now, mut changes) = (self.now(), Changes::default());
        let mut context = Context { now, random: &mut || self.rng.bits() };
        let is_accepted = decide(&self.store, &mut context, &mut changes).is_some();
        if is_accepted {
            self.commit(changes.into_vec());
        }
        is_accepted
    }

    /// Runs the control loops and every host once. Each kind of message is delayed independently.
    fn step(&mut self) {
        self.uptime += STEP_DURATION;
        let now = self.now();
        let mut context = Context { now, random: &mut || self.rng.bits() };
        let pass = self.control.run(&self.store, self.uptime, &mut context);
        self.commit(pass.changes);
        self.observe_moves();
        self.ledger.observe_assignments(&self.store);
        if self.rng.chance(2) {
            // Another manager takes over.
            self.control = Control::new(&self.store);
        }
        let mut reports = Vec::new();
        for host in &mut self.hosts {
            reports.extend(host.exchange(&self.store, now, &mut self.rng));
            host.run_tasks(&mut self.ledger, &mut self.rng);
        }
        self.commit(reports);
        self.run_steps();
    }

    /// Steps until every service runs all its tasks. Returns whether that has happened.
    fn settle(&mut self) -> bool {
        (0..MAX_SETTLE_STEPS).any(|_| {
            self.step();
            self.deploy();
            self.store.services().all(|service| {
                let counts = orchestrator::counts(&self.store, service);
                !service.removing && counts.running == counts.desired
            })
        })
    }
}
