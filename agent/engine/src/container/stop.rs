//! Stops containers: sends the stop signal, waits for the grace period, then kills all processes.

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use nix::sys::signal::Signal;
use shoal_proto::spec::signal;
use shoal_proto::v1::{ContainerSpec, Hook};
use shoal_runtime::Runtime;

use super::backup_pause::StopGuard;
use super::hook;
use super::start::blocking;
use crate::node::Node;

/// Time that each pre-stop hook gets, even if the command's grace period is shorter.
const MIN_HOOK_TIMEOUT: Duration = ContainerSpec::DEFAULT_GRACE_PERIOD;
const KILL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Longest pause of a container that is stopping.
const RESUME_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum time allowed for delivering the stop signal, even if the grace period is shorter.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the stop signal from the spec or the image. Defaults to SIGTERM.
pub(crate) fn stop_signal(spec: &ContainerSpec, image: Option<&str>) -> i32 {
    let from_spec = Some(spec.stop_signal.as_str()).filter(|text| !text.is_empty());
    from_spec.or(image).and_then(signal::parse).unwrap_or(Signal::SIGTERM as i32)
}

/// Returns the maximum time before [`stop`] sends SIGKILL, including hooks.
pub(crate) fn max_stop_duration(spec: &ContainerSpec, grace: Duration) -> Duration {
    let hooks = u32::try_from(spec.pre_stop.len()).unwrap_or(u32::MAX);
    grace.max(MIN_HOOK_TIMEOUT).saturating_mul(hooks).saturating_add(grace)
}

/// Runs the pre-stop hooks, sends `signal`, and kills the container after `grace`. Returns when
/// `exited`, which waits for the exit, completes. Calls `on_timeout` before the kill if the container
/// has outlasted a grace period above zero.
pub(crate) async fn stop<F: Future<Output = ()>>(
    node: &Node,
    id: &str,
    pre_stop: &[Hook],
    signal: i32,
    grace: Duration,
    exited: impl Fn() -> F,
    on_timeout: impl FnOnce(),
) {
    let _stopping = StopGuard::new(id);
    let graceful = async {
        let limit = Some(grace.max(MIN_HOOK_TIMEOUT));
        if let Err(error) = hook::run(node, id, "pre_stop", pre_stop, limit).await {
            tracing::warn!(container.id = id, %error, "pre_stop hook failed; stopping the container anyway");
        }
        if grace.is_zero() || signal == Signal::SIGKILL as i32 {
            return false;
        }

        let (runtime, id) = (node.runtime.clone(), id.to_owned());
        let signaled = blocking(move || {
            runtime.signal(&id, signal)?;
            runtime.resume_for_stop(&id)
        });
        // The container can cause its shim to hang.
        let signaled = tokio::time::timeout(grace.max(SIGNAL_TIMEOUT), signaled).await;
        let has_exited = match signaled {
            Ok(Ok(())) => tokio::time::timeout(grace, exited()).await.is_ok(),
            Ok(Err(_)) => return false,
            Err(_) => false,
        };
        if !has_exited {
            on_timeout();
        }
        has_exited
    };

    let has_exited = tokio::select! {
        has_exited = graceful => has_exited,
        never = keep_resuming(&node.runtime, id) => match never {},
    };
    if !has_exited {
        kill(&node.runtime, id, exited).await;
    }
}

/// Keeps pauses from using up the grace period. A backup notices that, and repeats its last pass.
async fn keep_resuming(runtime: &Runtime, id: &str) -> Infallible {
    loop {
        tokio::time::sleep(RESUME_INTERVAL).await;
        // This fails only if the container has been deleted.
        let _ = runtime.resume_for_stop(id);
    }
}

/// Repeatedly kills all of the container's processes until `exited` completes.
pub(crate) async fn kill<F: Future<Output = ()>>(
    runtime: &Runtime,
    id: &str,
    exited: impl Fn() -> F,
) {
    // Retry in case the container is in the middle of a restart.
    loop {
        let (owned, name) = (runtime.clone(), id.to_owned());
        let killed = blocking(move || owned.kill_all(&name)).await;
        if tokio::time::timeout(KILL_RETRY_INTERVAL, exited()).await.is_ok() {
            return;
        }
        if let Err(error) = killed {
            tracing::warn!(
                container.id = id,
                %error,
                fix = "look for a hung mount or disk with dmesg",
                "cannot kill the container; retrying"
            );
        }
        release_killed(runtime).await;
    }
}

/// Waits for a killed container to exit.
pub(crate) async fn wait_killed<F: Future<Output = ()>>(runtime: &Runtime, exited: impl Fn() -> F) {
    while tokio::time::timeout(KILL_RETRY_INTERVAL, exited()).await.is_err() {
        release_killed(runtime).await;
    }
}

async fn release_killed(runtime: &Runtime) {
    let runtime = runtime.clone();
    // The caller retries on failure.
    let _ = shoal_spawn::blocking(move || runtime.release_killed()).await;
}

/// Sends a signal to a container's main process. SIGKILL goes to all processes, because the main
/// one may be unresponsive.
pub(crate) async fn send_signal(
    runtime: &Runtime,
    id: &str,
    number: i32,
) -> Result<(), shoal_runtime::RuntimeError> {
    let (runtime, id) = (runtime.clone(), id.to_owned());
    let is_kill = number == Signal::SIGKILL as i32;
    blocking(move || if is_kill { runtime.kill_all(&id) } else { runtime.signal(&id, number) })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spec_stop_signal_overrides_image() {
        let of = |own: &str, image| {
            let spec = ContainerSpec { stop_signal: own.to_owned(), ..ContainerSpec::default() };
            stop_signal(&spec, image)
        };
        assert_eq!(of("", None), Signal::SIGTERM as i32);
        assert_eq!(of("", Some("SIGQUIT")), Signal::SIGQUIT as i32);
        assert_eq!(of("INT", Some("SIGQUIT")), Signal::SIGINT as i32);
    }
}
