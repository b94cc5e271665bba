//! Compares 5,000 simulated agents and 100,000 tasks with 500 agents and 10,000 tasks.

fn main() {
    shoal_tests::sim::scale::run();
}
