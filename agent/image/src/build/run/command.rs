//! Executes a RUN instruction, unless its result is cached, and commits the result as a layer.

use std::sync::Arc;

use serde_json::{Value, json};
use shoal_dockerfile::{Instruction, Network, Run, SourceLocation};
use tokio::sync::mpsc;

use super::cache_key::{cache_key, operation_digest};
use super::inputs::Inputs;
use super::isolate_layer::{IsolatedLayer, exposure};
use super::mount_stubs::{clamp_timestamps, remove_mount_stubs};
use super::mounts::command_mounts;
use super::{Command, NetworkMode, ResourceGuard, SnapshotGuard};
use crate::build::cache::preview;
use crate::build::copy::layer::StepOutcome;
use crate::build::error::{BuildError, at};
use crate::build::progress::StepReporter;
use crate::build::solve::builtin_args;
use crate::build::solve::stage::StageBuilder;
use crate::build::solve::stage_rootfs::{Layer, StageRootfs};
use crate::error::ImageError;
use crate::oci::digest::Digest;

/// Capacity of the command output channel, in chunks.
const OUTPUT_CHANNEL_CAPACITY: usize = 16;
/// Explanation for a failed command whose output mentions mknod.
const MKNOD_HINT: &str = "; RUN can create only basic device nodes such as /dev/null: unpack \
    other devices with ADD, or use RUN --security=insecure with --allow security.insecure";

impl StageBuilder<'_> {
    /// Executes a RUN instruction, unless its result is cached or an identical command provides it.
    pub(in crate::build) async fn run(
        &self,
        instruction: &Instruction,
        run: &Run,
        step: &mut StepReporter,
    ) -> Result<StepOutcome, BuildError> {
        let location = &instruction.location;
        let network = self.authorize_network(run, location)?;
        let process = self.state.process(run);
        let mut inputs = self.resolve_inputs(run, &process, location).await?;
        let description = self.describe_operation(instruction, run, &process, &inputs, &network);
        let operation = operation_digest(&self.solver.spec.cache_scope, &description);
        let is_shareable =
            preview::is_shareable(run, self.state.scope(), &network, inputs.has_private_mount);
        let mounted_files: Vec<StageRootfs> = inputs.files().cloned().collect();

        // Wait for pending layer digests only if this command has run before, so that a cache hit
        // is possible.
        let has_all_digests =
            self.files.is_hashed() && mounted_files.iter().all(StageRootfs::is_hashed);
        let mut keys = Vec::new();
        if !self.no_cache && (has_all_digests || self.knows_step(&operation)) {
            keys = cache_key(operation.clone(), self.files.clone(), mounted_files.clone()).await?;
        }
        if let Some(found) = self.find_cached(keys.clone()).await? {
            return Ok(found);
        }

        // A preview keeps its own entry, so that its later builds do not depend on the other scope.
        if is_shareable
            && !self.no_cache
            && let Some(found) = self.find_in_readable_scopes(&description, &mounted_files).await?
        {
            let keys = cache_key(operation.clone(), self.files.clone(), mounted_files);
            self.cache_result(instruction, operation, &found, keys);
            return Ok(found);
        }

        let inflight = self.dedup_entry(&operation, &mounted_files).map_err(at(location))?;
        // Check the cache again while holding the dedup entry, so that a step that just finished is
        // not missed.
        if let Some(found) = self.find_cached(keys).await? {
            return Ok(found);
        }

        self.require_platform(location)?;
        // Identical commands take turns on this lock. The first to succeed leaves its result in it.
        let mut shared_result = match inflight.try_lock() {
            Ok(shared_result) => shared_result,
            Err(_) => {
                step.start().await;
                step.note(
                    "waiting for an identical command that is running in another stage or build\n",
                )
                .await;
                inflight.lock().await
            }
        };

        if let Some(done) = shared_result.clone() {
            let keys = cache_key(operation.clone(), self.files.clone(), mounted_files);
            self.cache_result(instruction, operation, &done, keys);
            return Ok(StepOutcome { is_cached: true, ..done });
        }

        let _permit = self.solver.work_permits.acquire().await;
        step.start().await;
        let scope = self.state.scope();
        let mut env = scope.environment();
        env.extend(scope.proxies());
        let secrets = std::mem::take(&mut inputs.secrets);
        env.append(&mut inputs.env);
        let command = self.prepare_command(process.args, env, inputs, network, run.insecure).await;
        let command = command.map_err(|error| BuildError::of_image(location, &error, None))?;
        let command = self.run_to_completion(command, &secrets, step, location).await?;

        let layer = self.commit_layer(command).await;
        let layer = layer.map_err(|error| BuildError::of_image(location, &error, None))?;
        let created = self.created();
        // The time distinguishes two executions of one step, which can have different effects.
        let lineages: Vec<_> = mounted_files.iter().map(StageRootfs::lineage).collect();
        let id = Digest::of(json!([operation, lineages, created]).to_string().as_bytes());
        let done =
            StepOutcome { id, layer, created, is_cached: false, is_recorded: false, is_shareable };

        let keys = cache_key(operation.clone(), self.files.clone(), mounted_files);
        self.cache_result(instruction, operation, &done, keys);
        *shared_result = Some(done.clone());
        Ok(done)
    }

    /// Fails if this host cannot run commands for the stage's platform.
    fn require_platform(&self, location: &SourceLocation) -> Result<(), BuildError> {
        if !self.solver.runner.supports_platform(&self.platform) {
            return Err(at(location)(format!(
                "cannot run commands for {} on this host; build on a matching host or enable \
                 emulation (on Debian: apt install qemu-user-static)",
                self.platform
            )));
        }
        Ok(())
    }

    /// Runs the command and reports its output with `secrets` masked. Fails unless it exits with
    /// code 0.
    async fn run_to_completion(
        &self,
        command: Command,
        secrets: &[Arc<[u8]>],
        step: &StepReporter,
        location: &SourceLocation,
    ) -> Result<Command, BuildError> {
        let (sender, output) = mpsc::channel(OUTPUT_CHANNEL_CAPACITY);
        let running = self.solver.runner.run(command, sender);
        let (exited, tail) = tokio::join!(running, step.forward_output(output, secrets));
        let (command, code) = exited.map_err(at(location))?;

        match code {
            Ok(0) => Ok(command),
            Ok(code) => {
                let mut message = format!("the command failed with exit code {code}");
                if tail.contains("mknod") {
                    message += MKNOD_HINT;
                }
                let diagnostic = location.error(message);
                Err(BuildError::Command { diagnostic, output: tail })
            }
            Err(error) => {
                let diagnostic = location.error(format!("cannot run the command: {error}"));
                Err(BuildError::Command { diagnostic, output: tail })
            }
        }
    }

    pub(super) fn user(&self) -> &str {
        self.state.config().get("User").and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the command's network mode, after checking that the build has the required
    /// entitlements.
    fn authorize_network(
        &self,
        run: &Run,
        location: &SourceLocation,
    ) -> Result<NetworkMode, BuildError> {
        let allowed =
            |what: &str| self.solver.spec.entitlements.iter().any(|granted| granted == what);
        let refuse = |option, what| {
            at(location)(format!(
                "{option} gives the command access to the host; allow it with --allow {what}"
            ))
        };
        if run.insecure && !allowed("security.insecure") {
            return Err(refuse("--security=insecure", "security.insecure"));
        }

        // The instruction's `--network` overrides that of the build. A build on the host network
        // needs no entitlement.
        Ok(match (run.network, self.solver.spec.network.as_str()) {
            (Network::None, _) | (Network::Default, "none") => NetworkMode::None,
            (Network::Default, "host") => NetworkMode::Host,
            (Network::Host, "host") => NetworkMode::Host,
            (Network::Host, _) if allowed("network.host") => NetworkMode::Host,
            (Network::Host, _) => return Err(refuse("--network=host", "network.host")),
            (Network::Default, "" | "default" | "bridge") => NetworkMode::Default,
            (Network::Default, name) => match name.strip_prefix("container:") {
                Some(container) => NetworkMode::Container(container.to_owned()),
                None => NetworkMode::Named(name.to_owned()),
            },
        })
    }

    /// Prepares the command and its mounts, waiting for any locked caches.
    async fn prepare_command(
        &self,
        args: Vec<String>,
        env: Vec<String>,
        inputs: Inputs,
        network: NetworkMode,
        is_insecure: bool,
    ) -> Result<Command, ImageError> {
        let solver = self.solver;
        let store = &self.solver.store;
        let id = solver.runner.new_id();
        let id = id.map_err(|error| {
            ImageError::io("generate a command ID in", store.content.layout().root(), error)
        })?;

        let caches = self.acquire_caches(&inputs.all).await?;
        let mut guards = Vec::new();
        let mounts = command_mounts(store, inputs.all, &caches, &mut guards)?;
        guards.extend(caches.into_values().map(ResourceGuard::Cache));

        let names = self.files.names();
        let snapshot_id = id.clone();
        let files = store
            .blocking(&id, move |store| SnapshotGuard::new(store, &snapshot_id, names))
            .await?;

        let spec = &solver.spec;
        Ok(Command {
            id,
            hostname: builtin_args::hostname(spec).to_owned(),
            args,
            env,
            working_dir: self.state.working_dir().to_owned(),
            user: self.user().to_owned(),
            mounts,
            network,
            is_insecure,
            extra_hosts: spec.extra_hosts.iter().map(|host| extra_host(host)).collect(),
            shm_size: spec.shm_size_bytes,
            ulimits: spec.ulimits.clone(),
            limits: spec.limits.clone().unwrap_or_default(),
            cgroup_parent: spec.cgroup_parent.clone(),
            files,
            _guards: guards,
        })
    }

    /// Commits the command's changes as a layer. Returns `None` if nothing changed.
    async fn commit_layer(&self, command: Command) -> Result<Option<Arc<Layer>>, ImageError> {
        let files = self.files.clone();
        let epoch = self.solver.spec.source_date_epoch;
        let stop = self.solver.stop.clone();
        let default_mounts = self.solver.runner.mount_points();
        let hashing = Arc::clone(&self.solver.hashing);

        self.solver
            .store
            .blocking(&command.id.clone(), move |store| {
                let isolated =
                    IsolatedLayer::new(store, command.snapshot(), exposure(&command), &stop)?;
                let upper = isolated.path();
                let io = |error| ImageError::io("read", upper, error);
                let requested = command.mounts.iter().map(|mount| &mount.target[..]);
                let targets = default_mounts.iter().copied().chain(requested);
                let has_changes =
                    remove_mount_stubs(upper, &files.tree(store)?, targets).map_err(io)?;
                if !has_changes {
                    return Ok(None);
                }

                if let Some(epoch) = epoch {
                    clamp_timestamps(upper, epoch).map_err(io)?;
                }
                let (name, lease) = store.adopt_layer(upper)?;
                Ok(Some(Layer::pending(store, name, lease, hashing)))
            })
            .await
    }
}

/// Normalizes `HOST:ADDRESS` to the `HOST=ADDRESS` form used for containers.
fn extra_host(text: &str) -> String {
    if text.contains('=') { text.to_owned() } else { text.replacen(':', "=", 1) }
}
