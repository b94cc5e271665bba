//! Runs `createContainer` hooks (runtime-spec, config.md, "POSIX-platform Hooks"). These host
//! programs run in the container's namespaces before pivot_root and read the container state from
//! standard input.

use std::fs;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use oci_spec::runtime::{Hook, Spec};

use crate::error::{Context, SetupError};
use crate::sys;

/// Timeout for a hook that does not specify one.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum bytes of a failed hook's stderr to report.
const MAX_STDERR_BYTES: u64 = 1024;

fn hooks(spec: &Spec) -> &[Hook] {
    let hooks = spec.hooks().as_ref().and_then(|hooks| hooks.create_container().as_ref());
    hooks.map_or(&[], Vec::as_slice)
}

/// Writes `config.json` so that `dir` is the OCI bundle that hooks expect.
pub(crate) fn write_bundle(dir: &Path, spec: &Spec) -> Result<(), SetupError> {
    if hooks(spec).is_empty() {
        return Ok(());
    }
    let path = dir.join("config.json");
    let mut value = serde_json::to_value(spec)?;
    value["root"]["path"] = dir.join("rootfs").display().to_string().into();
    fs::write(&path, value.to_string()).with_context(|| format!("write {}", path.display()))
}

/// Runs the hooks in order and stops at the first failure.
pub(super) fn run(dir: &Path, spec: &Spec) -> Result<(), SetupError> {
    let hooks = hooks(spec);
    if hooks.is_empty() {
        return Ok(());
    }

    // /proc is still the host's procfs, so this is the host PID.
    let pid = fs::read_link("/proc/self").ok().and_then(|link| link.to_str()?.parse::<i32>().ok());
    let id = dir.file_name().unwrap_or_default().to_string_lossy();
    let annotations = spec.annotations().clone().unwrap_or_default();
    let state = serde_json::json!({
        "ociVersion": "1.1.0", "id": id, "status": "creating", "pid": pid, "bundle": dir,
        "annotations": annotations,
    });

    for hook in hooks {
        run_one(hook, &state.to_string())
            .with_context(|| format!("hook {}", hook.path().display()))?;
    }
    Ok(())
}

fn run_one(hook: &Hook, state: &str) -> Result<(), SetupError> {
    let args = hook.args().clone().unwrap_or_default();
    let mut command = Command::new(hook.path());
    if let Some((name, rest)) = args.split_first() {
        command.arg0(name).args(rest);
    }

    let variables = hook.env().clone().unwrap_or_default();
    let mut child = command
        .env_clear()
        .envs(variables.iter().filter_map(|entry| entry.split_once('=')))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;

    if let Some(mut stdin) = child.stdin.take() {
        // A hook may close its stdin without reading it.
        let _ = stdin.write_all(state.as_bytes());
    }

    let limit = hook.timeout().and_then(|seconds| u64::try_from(seconds).ok());
    let limit = limit.map_or(DEFAULT_TIMEOUT, Duration::from_secs);
    let handle = sys::Process::find(child.id() as libc::pid_t)?;
    let mut ended = [PollFd::new(handle.as_fd(), PollFlags::POLLIN)];
    let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
    let in_time = poll(&mut ended, timeout).map_err(std::io::Error::from)? > 0;
    if !in_time {
        // The hook may have just exited.
        let _ = child.kill();
    }

    let status = child.wait()?;
    if !in_time {
        return Err(SetupError::HookTimeout);
    }
    if status.success() {
        return Ok(());
    }

    let mut output = String::new();
    if let Some(stderr) = child.stderr.take() {
        // Use whatever output could be read.
        let _ = stderr.take(MAX_STDERR_BYTES).read_to_string(&mut output);
    }
    Err(SetupError::HookFailed { status, stderr: output.trim().to_owned() })
}
