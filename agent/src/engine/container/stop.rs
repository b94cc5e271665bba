//! How a container is brought to its end: its stop signal, its grace time, then SIGKILL for
//! everything in it.

use std::future::Future;
use std::time::Duration;

use nix::sys::signal::Signal;
use shoal_proto::api::time::std_duration;
use shoal_proto::spec::signal;
use shoal_proto::v1::{ContainerSpec, Hook};

use super::hook;
use super::start::blocking;
use crate::engine::node::Node;

/// As Docker's.
const GRACE: Duration = Duration::from_secs(10);
const KILL_AGAIN: Duration = Duration::from_secs(1);
/// For the stop signal to be sent, where the grace time is shorter.
const SIGNAL_PATIENCE: Duration = Duration::from_secs(3);

/// The container's stop signal: its own, its image's, or SIGTERM.
pub(crate) fn stop_signal(spec: &ContainerSpec, image: Option<&str>) -> i32 {
    let own = Some(spec.stop_signal.as_str()).filter(|text| !text.is_empty());
    own.or(image).and_then(signal::parse).unwrap_or(Signal::SIGTERM as i32)
}

/// The time between its stop signal and SIGKILL.
pub(crate) fn grace(spec: &ContainerSpec) -> Duration {
    spec.stop_grace_period.as_ref().map_or(GRACE, std_duration)
}

/// The time that [`stop`] takes at the most until all is killed.
pub(crate) fn longest_stop(spec: &ContainerSpec) -> Duration {
    let grace = grace(spec);
    let hooks = u32::try_from(spec.pre_stop.len()).unwrap_or(u32::MAX);
    grace.max(GRACE).saturating_mul(hooks).saturating_add(grace)
}

/// Runs what is to be run before, then asks it to end, then ends it. Returns once `ended` does, which waits
/// for the container's end.
pub(crate) async fn stop<F: Future<Output = ()>>(
    node: &Node,
    id: &str,
    before: &[Hook],
    signal: i32,
    grace: Duration,
    ended: impl Fn() -> F,
) {
    // Whoever wants no time for the container's own command may want some for these.
    if let Err(error) = hook::run(node, id, "pre_stop", before, Some(grace.max(GRACE))).await {
        tracing::warn!(container.id = id, %error, "it is stopped all the same");
    }
    if !grace.is_zero() && signal != Signal::SIGKILL as i32 {
        let (runtime, id) = (node.runtime.clone(), id.to_owned());
        let asked = blocking(move || {
            runtime.signal(&id, signal)?;
            // A signal reaches nobody who is frozen.
            if runtime.is_paused(&id) { runtime.pause(&id, false) } else { Ok(()) }
        });
        // The container can make its shim hang.
        let asked = tokio::time::timeout(grace.max(SIGNAL_PATIENCE), asked).await;
        if matches!(asked, Ok(Ok(()))) && tokio::time::timeout(grace, ended()).await.is_ok() {
            return;
        }
    }
    kill(node, id, ended).await;
}

/// Kills all in it until `ended` returns.
pub(crate) async fn kill<F: Future<Output = ()>>(node: &Node, id: &str, ended: impl Fn() -> F) {
    // Again, should it be on its way up between two runs.
    loop {
        let (runtime, name) = (node.runtime.clone(), id.to_owned());
        let killed = blocking(move || runtime.kill_all(&name)).await;
        if tokio::time::timeout(KILL_AGAIN, ended()).await.is_ok() {
            return;
        }
        if let Err(error) = killed {
            tracing::warn!(container.id = id, %error, "it can't be killed yet");
        }
        release_killed(node).await;
    }
}

/// Waits for the end of one that has been killed.
pub(crate) async fn killed<F: Future<Output = ()>>(node: &Node, ended: impl Fn() -> F) {
    while tokio::time::timeout(KILL_AGAIN, ended()).await.is_err() {
        release_killed(node).await;
    }
}

async fn release_killed(node: &Node) {
    let runtime = node.runtime.clone();
    // It is tried again.
    let _ = tokio::task::spawn_blocking(move || runtime.release_killed()).await;
}

/// Sends a signal to a container's first process; SIGKILL to all in it, since that one may be deaf.
pub(crate) async fn send_signal(
    node: &Node,
    id: &str,
    number: i32,
) -> Result<(), shoal_runtime::RuntimeError> {
    let (runtime, id) = (node.runtime.clone(), id.to_owned());
    let is_kill = number == Signal::SIGKILL as i32;
    blocking(move || if is_kill { runtime.kill_all(&id) } else { runtime.signal(&id, number) })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containers_own_signal_goes_before_its_images() {
        let of = |own: &str, image| {
            let spec = ContainerSpec { stop_signal: own.to_owned(), ..ContainerSpec::default() };
            stop_signal(&spec, image)
        };
        assert_eq!(of("", None), Signal::SIGTERM as i32);
        assert_eq!(of("", Some("SIGQUIT")), Signal::SIGQUIT as i32);
        assert_eq!(of("INT", Some("SIGQUIT")), Signal::SIGINT as i32);
    }
}
