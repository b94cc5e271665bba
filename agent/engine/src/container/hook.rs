//! Lifecycle hooks that run in a container after it starts and before it is stopped (Compose
//! specification, "post_start" and "pre_stop").

use std::time::Duration;

use anyhow::bail;
use shoal_proto::v1::Hook;
use shoal_runtime::ExecRequest;

use super::dns_clients;
use super::health::failure;
use crate::node::Node;

/// Maximum bytes of hook output to keep.
const MAX_OUTPUT: usize = 4096;

/// Runs hooks in order, each at most once per start of the container, even across agent restarts.
/// `limit` is the timeout of each hook, if any.
///
/// # Errors
///
/// Returns a description of the first failure. Later hooks are not run.
pub(crate) async fn run(
    node: &Node,
    id: &str,
    kind: &str,
    hooks: &[Hook],
    limit: Option<Duration>,
) -> anyhow::Result<()> {
    for (number, hook) in (1..).zip(hooks) {
        // Viewers can read task errors, and the arguments may contain credentials.
        let name =
            format!("{kind} hook {number} ({})", hook.command.first().map_or("", String::as_str));
        let request = exec_request(hook, format!("{kind}-{number}"), limit);

        let result = async {
            if hook.privileged {
                dns_clients::register_running(node, id).await?;
            }
            node.runtime.exec_to_end(id, request).await
        };

        let result = tokio::select! {
            result = result => result,
            // In a shared PID namespace, only the shim kills the hook when the container exits, so
            // handle a lost shim.
            Ok(None) = node.runtime.wait(id) => {
                bail!("{name}: the container has exited");
            }
        };

        let reason = match result {
            Ok(None) => "timed out".to_owned(),
            Ok(Some(result)) if result.exit_code == 0 => continue,
            Ok(Some(result)) => {
                failure(result.exit_code, &node.payloads.redact(id, &result.output))
            }
            Err(error) => error.to_string(),
        };
        bail!("{name}: {reason}");
    }
    Ok(())
}

/// Returns the request that runs `hook` at most once for each `key`.
fn exec_request(hook: &Hook, key: String, limit: Option<Duration>) -> ExecRequest {
    ExecRequest {
        args: hook.command.clone(),
        // Ignore names without a value: hooks cannot unset the container's variables.
        env: hook.env.iter().filter(|variable| variable.contains('=')).cloned().collect(),
        cwd: hook.working_dir.clone(),
        user: hook.user.clone(),
        privileged: hook.privileged,
        timeout_ms: limit.map_or(0, |limit| limit.as_millis().try_into().unwrap_or(u64::MAX)),
        max_output: MAX_OUTPUT,
        idempotency_key: Some(key),
        ..ExecRequest::default()
    }
}
