//! Looks after what is the engine's on the host: what somebody else has taken away is made anew.

use std::time::Duration;

use crate::engine::Engine;

/// Between two looks.
const LOOK: Duration = Duration::from_secs(1);

/// Never ends.
pub(crate) async fn run(engine: Engine) {
    let mut ticks = tokio::time::interval(LOOK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        engine.guard().await;
    }
}
