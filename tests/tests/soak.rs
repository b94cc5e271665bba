//! The soak test (`make soak`): PostgreSQL and a web application behind the ingress, on five
//! encrypted nodes, under a seeded schedule of operations and faults.
//!
//! After every step, the cluster must converge and the database must have every acknowledged write.
//! The seed fixes the schedule, but not the timing inside the cluster.

#![allow(clippy::print_stderr)] // The schedule is printed as it runs.

mod application;
mod resources;
mod step;

use std::time::{Duration, Instant};

use shoal_fuzz::{Random, env_number};
use shoal_tests::{Agent, TestCluster, images_missing, serial_guard, skip, until};

use application::Application;
use resources::Resources;

/// Node names. The node with index N is host N + 1 on the switch.
const NODES: [&str; 5] = ["m1", "m2", "m3", "w1", "w2"];
/// The nodes whose agents run for the whole test. A restart would hide their leaks.
const NEVER_KILLED: [usize; 2] = [0, 3];

struct Soak {
    application: Application,
    cluster: TestCluster,
}

#[test]
#[ignore = "make soak"]
fn no_write_is_lost_and_nothing_leaks() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres", "python"]) {
        return;
    }
    let seed = env_number("SHOAL_SOAK_SEED", 1);
    let duration = Duration::from_secs(60 * env_number("SHOAL_SOAK_MINUTES", 30));
    eprintln!("seed {seed}, {duration:?}");
    // The generator ignores the lowest bit of its seed.
    let mut steps = step::schedule(Random::new(seed << 1));

    let cluster = TestCluster::start_prepared(3, 2, &[], Agent::format_large_data);
    cluster.managers[0].must(&["cluster", "update", "--encryption", "on"]);
    let mut soak = Soak { application: Application::start(&cluster), cluster };
    soak.converge();
    let initial = soak.without_stack(Resources::settled);

    let started = Instant::now();
    let mut run_until = |soak: &mut Soak, end: Duration| {
        while started.elapsed() < end {
            let step = steps.next().unwrap();
            eprintln!("{:>4} s: {step}", started.elapsed().as_secs());
            step.run(soak);
            for agent in soak.cluster.agents() {
                // Moves would fill the disks. A node that has not reconnected yet may refuse.
                let _ = agent.ctl(&["volume", "prune", "--force", "--filter", "stale=true"]);
            }
            soak.converge();
        }
    };
    // Caches and thread pools fill during the first third.
    run_until(&mut soak, duration / 3);
    let warm = soak.without_stack(Resources::settled);
    run_until(&mut soak, duration);
    soak.application.verify_backup(soak.manager());
    soak.without_stack(|cluster| resources::assert_no_leak(cluster, &initial, &warm));
    for agent in soak.cluster.agents() {
        assert!(!agent.log().contains("panicked"), "an agent has panicked");
    }
    eprintln!("passed: {}", soak.application.summary());
}

impl Soak {
    fn manager(&self) -> &Agent {
        &self.cluster.managers[0]
    }

    /// Waits until all nodes are ready, the desired containers and no others run, and every node's
    /// ingress accepts writes. Then checks that no acknowledged write is lost.
    fn converge(&self) {
        self.cluster.wait_until_healthy();
        self.wait_for_containers(application::CONTAINERS);
        self.application.verify_writes(self.manager());
    }

    fn wait_for_containers(&self, expected: usize) {
        let state = || {
            let tasks = self.cluster.tasks_per_node(self.manager());
            let agents = self.cluster.agents().into_iter();
            let containers = agents.map(|agent| agent.must(&["ps", "-q"]).lines().count());
            let tasks = NODES.map(|node| tasks.get(node).copied().unwrap_or(0));
            let listing = self.manager().ctl(&["stack", "ps", "app", "--no-trunc"]).stdout;
            (tasks, containers.collect::<Vec<_>>(), listing)
        };
        until("the containers match the desired tasks", state, |(tasks, containers, _)| {
            tasks.iter().sum::<usize>() == expected && containers == tasks
        });
    }

    /// Removes the stack while `measure` runs, so that the result does not depend on placement.
    fn without_stack<T>(&self, measure: impl FnOnce(&TestCluster) -> T) -> T {
        self.manager().must(&["stack", "rm", "app"]);
        self.wait_for_containers(0);
        let result = measure(&self.cluster);
        self.application.deploy(self.manager());
        self.converge();
        result
    }
}
