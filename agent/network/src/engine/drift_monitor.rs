//! Periodically repairs external changes to the engine's rules and routes.

use std::time::Duration;

use crate::engine::Engine;

/// Interval between repair passes.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the repair loop. Never returns.
pub(crate) async fn run(engine: Engine) {
    // Calls to another firewall can be slow, and must not delay the repairs.
    tokio::join!(
        repeat(|| engine.repair()),
        repeat(|| engine.check_host_firewall()),
        engine.check_new_ports()
    );
}

async fn repeat<F: Future<Output = ()>>(pass: impl Fn() -> F) {
    let mut ticks = shoal_spawn::timer::interval(REPAIR_INTERVAL);
    loop {
        ticks.tick().await;
        pass().await;
    }
}
