//! Commands that are run in a container beside its own: once it has started, and before it is told to stop
//! (compose specification, "post_start" and "pre_stop").

use std::time::Duration;

use shoal_proto::v1::Hook;
use shoal_runtime::{ExecRequest, ExecResult};

use super::health::failure;
use super::start::blocking;
use crate::engine::node::Node;

/// Of what a hook writes.
const MAX_OUTPUT: usize = 4096;
/// For the word that it has ended.
const ANSWER: Duration = Duration::from_secs(1);

/// Runs them one after the other. Each has so much time; none: as much as it takes.
///
/// # Errors
/// The first that fails, in words; those after it are not run.
pub(crate) async fn run(
    node: &Node,
    id: &str,
    kind: &str,
    hooks: &[Hook],
    limit: Option<Duration>,
) -> Result<(), String> {
    for hook in hooks {
        let request = ExecRequest {
            args: hook.command.clone(),
            // A name alone takes nothing away: the container has its variables.
            env: hook.env.iter().filter(|one| one.contains('=')).cloned().collect(),
            cwd: hook.working_dir.clone(),
            user: hook.user.clone(),
            privileged: hook.privileged,
            timeout_ms: limit.map_or(0, |limit| limit.as_millis().try_into().unwrap_or(u64::MAX)),
            max_output: MAX_OUTPUT,
            ..ExecRequest::default()
        };
        let (runtime, own) = (node.runtime.clone(), id.to_owned());
        let result = blocking(move || runtime.exec(&own, &request));
        // The container can make who keeps the time there hang.
        let patience = limit.map_or(Duration::MAX, |limit| limit.saturating_add(ANSWER));
        let result = tokio::select! {
            result = tokio::time::timeout(patience, result) => result,
            // Among another's processes only its shim ends a hook with the command.
            Ok(None) = node.runtime.wait(id) => {
                return Err(format!("{kind} hook {:?}: the container has ended", hook.command.join(" ")));
            }
        };
        let words = match result {
            Err(_) | Ok(Ok(ExecResult { timed_out: true, .. })) => "it took too long".to_owned(),
            Ok(Ok(result)) if result.exit_code == 0 => continue,
            Ok(Ok(result)) => failure(result.exit_code, &String::from_utf8_lossy(&result.output)),
            Ok(Err(error)) => error.to_string(),
        };
        return Err(format!("{kind} hook {:?}: {words}", hook.command.join(" ")));
    }
    Ok(())
}
