//! Executes RUN instructions: resolves mounts, checks the cache and commits the result as a layer.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};
use shoal_dockerfile::{
    Instruction, Mount, Network, Owner, Process, Run, Sharing as Shared, SourceLocation,
};
use tokio::sync::mpsc;

use super::isolate_layer::{IsolatedLayer, exposure};
use super::mount_stubs::{clamp_timestamps, remove_mount_stubs};
use super::{
    Command, CommandMount, MountSource, NetworkMode, ResourceGuard, SnapshotGuard, SshAgent,
};
use crate::build::MAIN_CONTEXT;
use crate::build::cache::step_dedup::InflightStep;
use crate::build::copy;
use crate::build::copy::instruction::CopyRequest;
use crate::build::copy::layer::{CopyLayerBuilder, StepOutcome};
use crate::build::copy::memory_pool::PoolShare;
use crate::build::error::{BuildError, CopyError, at};
use crate::build::progress::StepReporter;
use crate::build::solve::builtin_args;
use crate::build::solve::solver::FileSource;
use crate::build::solve::stage::StageBuilder;
use crate::build::solve::stage_rootfs::{Layer, StageRootfs};
use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::oci::digest::{Algorithm, Digest, Hasher};
use crate::store::{CacheGuard, DirAttrs, Fill, Inner, Sharing};

/// Capacity of the command output channel, in chunks.
const OUTPUT_CHANNEL_CAPACITY: usize = 16;
const SSH_AGENT: &str = "/run/buildkit/ssh_agent";
/// Explanation for a failed command whose output mentions mknod.
const MKNOD_HINT: &str = "; RUN can create only basic device nodes such as /dev/null: unpack \
    other devices with ADD, or use RUN --security=insecure with --allow security.insecure";
/// File mode of an executable heredoc.
const SCRIPT_MODE: u32 = 0o755;

/// A mount source, resolved before the command is scheduled.
enum Input {
    /// A subpath of a stage, an image or a context.
    Files { files: StageRootfs, part: String, target: String, writable: bool },
    Cache {
        name: String,
        sharing: Sharing,
        target: String,
        writable: bool,
        attrs: DirAttrs,
        /// The files and subpath that seed a new cache.
        from: Option<(StageRootfs, String)>,
    },
    /// A mount whose contents are not hashed as a file input and do not end up in the image.
    Other(CommandMount),
}

/// The inputs of a command and their description for the cache key.
#[derive(Default)]
struct Inputs {
    all: Vec<Input>,
    key_parts: Vec<Value>,
    /// Environment entries for secrets and `SSH_AUTH_SOCK`.
    env: Vec<String>,
    secrets: Vec<Arc<[u8]>>,
    /// The number of mounts per secret ID.
    mounted: BTreeMap<String, usize>,
}

/// Maximum number of times one command may mount a secret. Each mount is a copy in memory.
const MAX_SECRET_MOUNTS: usize = 8;

impl Inputs {
    /// Returns the inputs whose contents are part of the cache key.
    fn files(&self) -> impl Iterator<Item = &StageRootfs> {
        self.all.iter().filter_map(|input| match input {
            Input::Files { files, .. } | Input::Cache { from: Some((files, _)), .. } => Some(files),
            Input::Cache { from: None, .. } | Input::Other(_) => None,
        })
    }

    /// Mounts `data` as a file at `target`.
    fn add_file(&mut self, data: Arc<[u8]>, target: String, owner: Owner) {
        let Owner { uid, gid, mode } = owner;
        let source = MountSource::File { data, mode, owner: (uid, gid) };
        self.all.push(Input::Other(CommandMount { target, source }));
    }
}

/// Computes a command's cache key from its operation digest, rootfs and mounted files.
async fn cache_key(
    operation: Digest,
    image: StageRootfs,
    inputs: Vec<StageRootfs>,
) -> Result<Vec<Digest>, ImageError> {
    let mut hasher = Hasher::new(Algorithm::Sha256);
    hasher.update(operation.as_str().as_bytes());
    for files in std::iter::once(image).chain(inputs) {
        // Spaces and newlines are unambiguous separators, because digests contain neither.
        hasher.update(b"\n");
        for part in files.key().await? {
            hasher.update(b" ");
            hasher.update(part.as_str().as_bytes());
        }
    }
    Ok(vec![hasher.finish()])
}

/// Returns the secret `id` as the value of an environment variable.
fn secret_as_text<'a>(
    id: &str,
    data: &'a [u8],
    location: &SourceLocation,
) -> Result<&'a str, BuildError> {
    let value = std::str::from_utf8(data).ok().filter(|text| !text.contains('\0'));
    value.ok_or_else(|| {
        at(location)(format!(
            "cannot use secret {id:?} as an environment variable: it must be \
             UTF-8 without NUL bytes"
        ))
    })
}

/// Converts the inputs to mounts. Adds the temporary directories that they need to `guards`.
fn command_mounts(
    store: &Inner,
    inputs: Vec<Input>,
    caches: &BTreeMap<String, CacheGuard>,
    guards: &mut Vec<ResourceGuard>,
) -> Result<Vec<CommandMount>, ImageError> {
    let mut mounts = Vec::new();
    for input in inputs {
        match input {
            Input::Files { files, part, target, writable } => {
                let mut dirs = files.dirs(store)?;
                let mut writes = None;
                if writable || dirs.len() == 1 {
                    let (upper, work) = create_scratch_dirs(store, guards)?;
                    if writable {
                        writes = Some((upper, work));
                    } else {
                        // A read-only overlay needs two lower directories, so add an empty one.
                        dirs.push(upper);
                    }
                }

                let source = MountSource::Layers { dirs, part, writes };
                mounts.push(CommandMount { target, source });
            }
            Input::Cache { name, target, writable, .. } => {
                let path = caches[&name].path.clone();
                let source = MountSource::Dir { path, is_writable: writable };
                mounts.push(CommandMount { target, source });
            }
            Input::Other(mount) => mounts.push(mount),
        }
    }
    Ok(mounts)
}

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
        let operation = self.operation_digest(instruction, run, &process, &inputs, &network);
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
        let done = StepOutcome { id, layer, created, is_cached: false, is_recorded: false };

        let keys = cache_key(operation.clone(), self.files.clone(), mounted_files);
        self.cache_result(instruction, operation, &done, keys);
        *shared_result = Some(done.clone());
        Ok(done)
    }

    /// Resolves the command's script and mounts.
    async fn resolve_inputs(
        &self,
        run: &Run,
        process: &Process,
        location: &SourceLocation,
    ) -> Result<Inputs, BuildError> {
        let mut inputs = Inputs::default();
        if let Some(script) = &process.script {
            let owner = Owner { uid: 0, gid: 0, mode: SCRIPT_MODE };
            inputs.add_file(script.content.as_bytes().into(), script.path.clone(), owner);
        }
        for mount in self.state.mounts(run)? {
            self.resolve_mount(mount, &mut inputs, location).await?;
        }
        Ok(inputs)
    }

    /// Hashes everything that affects the command's result, except for the contents of files.
    fn operation_digest(
        &self,
        instruction: &Instruction,
        run: &Run,
        process: &Process,
        inputs: &Inputs,
        network: &NetworkMode,
    ) -> Digest {
        let scope = self.state.scope();
        let script = process.script.as_ref().map(|script| &script.content);
        let operation = json!({
            "args": process.args, "script": script,
            "env": scope.used(instruction), "in": self.state.working_dir(), "as": self.user(),
            "mounts": inputs.key_parts, "network": format!("{network:?}"), "insecure": run.insecure,
            "hosts": self.solver.spec.extra_hosts, "platform": self.platform.to_string(),
            "epoch": self.solver.spec.source_date_epoch,
            "hostname": builtin_args::hostname(&self.solver.spec),
        });
        Digest::of(format!("{}{operation}", self.solver.spec.cache_scope).as_bytes())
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

    /// Returns the dedup entry for this command and its inputs, shared across builds. Layers are
    /// identified by directory because their digests may still be pending.
    fn dedup_entry(
        &self,
        operation: &Digest,
        inputs: &[StageRootfs],
    ) -> Result<Arc<InflightStep>, ImageError> {
        let store = &self.solver.store;
        let mut key = operation.to_string();
        for files in std::iter::once(&self.files).chain(inputs) {
            let _ = write!(key, " {:?} {:?}", files.lineage(), files.dirs(store)?);
        }
        let inflight = &self.solver.shared.inflight_steps;
        Ok(self.solver.inflight.entry(Digest::of(key.as_bytes()), self.no_cache, inflight))
    }

    /// Returns whether this operation has been cached for any inputs.
    fn knows_step(&self, operation: &Digest) -> bool {
        self.solver.store.knows_step(operation) || self.solver.imported.knows_step(operation)
    }

    fn user(&self) -> &str {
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

    /// Resolves the source of `mount`, and adds the mount and its part of the cache key to
    /// `inputs`.
    async fn resolve_mount(
        &self,
        mount: Mount,
        inputs: &mut Inputs,
        location: &SourceLocation,
    ) -> Result<(), BuildError> {
        // All mount options are part of the key except `from`, because source files are identified
        // by digest.
        let mut keyed = mount.clone();
        if let Mount::Bind { from, .. } | Mount::Cache { from, .. } = &mut keyed {
            *from = None;
        }
        inputs.key_parts.push(format!("{keyed:?}").into());

        match mount {
            Mount::Bind { from, source, target, writable } => {
                let named = source.trim_matches('/').to_owned();
                let (files, part) = self.mount_source(from.as_deref(), source, location).await?;
                // A symlink can select different parts of identical layers.
                if part != named {
                    inputs.key_parts.push(part.as_str().into());
                }
                inputs.all.push(Input::Files { files, part, target, writable });
            }
            Mount::Cache { id, sharing, from, source, target, writable, owner } => {
                let from = match from {
                    Some(from) => Some(self.mount_source(Some(&from), source, location).await?),
                    None => None,
                };
                let id = self.cache_name(id, owner, from.as_ref()).await?;
                let seed_path = from.as_ref().map(|(_, part)| part);
                inputs.key_parts.push(json!([id, seed_path]));

                let sharing = match sharing {
                    Shared::Shared => Sharing::Shared,
                    Shared::Private => Sharing::Private,
                    Shared::Locked => Sharing::Locked,
                };
                let attrs = DirAttrs { mode: owner.mode, owner: (owner.uid, owner.gid) };
                inputs.all.push(Input::Cache { name: id, sharing, target, writable, attrs, from });
            }
            Mount::Tmpfs { target, size } => {
                let source = MountSource::Memory { size: size.unwrap_or(0) };
                inputs.all.push(Input::Other(CommandMount { target, source }));
            }
            Mount::Secret { id, required, target, variable, owner } => {
                let Some(data) = self.resolve_secret(&id, required, inputs, location).await? else {
                    return Ok(());
                };
                if let Some(name) = variable {
                    let value = secret_as_text(&id, &data, location)?;
                    inputs.env.push(format!("{name}={value}"));
                }
                if let Some(target) = target {
                    inputs.add_file(data, target, owner);
                }
            }
            Mount::Ssh { id, required, target, owner } => {
                let Some(socket) = self.resolve_ssh_agent(&id, required, inputs, location).await?
                else {
                    return Ok(());
                };
                let target = target.unwrap_or_else(|| format!("{SSH_AGENT}.{}", inputs.all.len()));
                inputs.env.push(format!("SSH_AUTH_SOCK={target}"));
                let Owner { uid, gid, mode } = owner;
                let source = MountSource::Socket { to: socket, mode, owner: (uid, gid) };
                inputs.all.push(Input::Other(CommandMount { target, source }));
            }
        }
        Ok(())
    }

    /// Returns the name under which a cache mount is stored. `from` seeds a new cache.
    async fn cache_name(
        &self,
        id: String,
        owner: Owner,
        from: Option<&(StageRootfs, String)>,
    ) -> Result<String, BuildError> {
        let mut id = builtin_args::cache_name(&self.solver.spec, id);
        // Like BuildKit, use a separate cache per owner and mode, because another owner's
        // directory may be inaccessible.
        if (owner.uid, owner.gid, owner.mode) != (0, 0, 0o755) {
            id += &format!(" of {}:{}, mode {:o}", owner.uid, owner.gid, owner.mode);
        }

        // A cache is seeded only once, so different files need a different cache.
        if let Some((files, part)) = from {
            let seed = Digest::of(json!([files.key().await?, part]).to_string().as_bytes());
            id += &format!(" from {seed}");
        }
        Ok(id)
    }

    /// Returns the part of the cache key for a secret or an SSH agent. Its value is not in the key,
    /// so the result belongs to the stack that has provided it.
    fn credential_key(&self, is_provided: bool) -> Value {
        match self.solver.spec.stack.as_str() {
            stack if is_provided && !stack.is_empty() => stack.into(),
            _ => is_provided.into(),
        }
    }

    /// Fetches a secret and adds it to those that are masked. Returns `None` if an optional secret
    /// is missing.
    async fn resolve_secret(
        &self,
        id: &str,
        required: bool,
        inputs: &mut Inputs,
        location: &SourceLocation,
    ) -> Result<Option<Arc<[u8]>>, BuildError> {
        let mount_count = inputs.mounted.entry(id.to_owned()).or_default();
        *mount_count += 1;
        if *mount_count > MAX_SECRET_MOUNTS {
            return Err(at(location)(format!(
                "secret {id:?} is mounted more than {MAX_SECRET_MOUNTS} times"
            )));
        }

        let provided = self.solver.on_demand.secret(id).await?;
        // A build without the secret must not reuse a result that was built with it.
        inputs.key_parts.push(self.credential_key(provided.is_some()));
        let Some(secret) = provided else {
            return match required {
                true => Err(at(location)(format!(
                    "secret {id:?} is required; pass it with --secret id={id},src=FILE"
                ))),
                false => Ok(None),
            };
        };

        let data: Arc<[u8]> = secret.data.as_slice().into();
        inputs.secrets.push(Arc::clone(&data));
        Ok(Some(data))
    }

    /// Looks up a forwarded SSH agent. Returns `None` if an optional agent is missing.
    async fn resolve_ssh_agent(
        &self,
        id: &str,
        required: bool,
        inputs: &mut Inputs,
        location: &SourceLocation,
    ) -> Result<Option<SshAgent>, BuildError> {
        let socket = match self.solver.ssh.get(id) {
            Some(socket) => Some(socket.clone()),
            None => self.solver.on_demand.ssh_agent(id).await?,
        };
        inputs.key_parts.push(self.credential_key(socket.is_some()));

        if required && socket.is_none() {
            return Err(at(location)(format!("an SSH agent is required; pass it with --ssh {id}")));
        }
        Ok(socket)
    }

    /// Resolves a mount source to layers and a subpath. For a context, only the requested path is
    /// copied into a layer, so ignored files stay hidden and unrelated changes do not invalidate
    /// the cache.
    async fn mount_source(
        &self,
        from: Option<&str>,
        source: String,
        location: &SourceLocation,
    ) -> Result<(StageRootfs, String), BuildError> {
        let paths = std::slice::from_ref(&source);
        let resolved = match from {
            None => self.solver.context(MAIN_CONTEXT, paths, location).await?,
            Some(from) => self.solver.resolve_from(self.number, from, paths, location).await?,
        };
        let context = match resolved {
            FileSource::Files(files) => return Ok((files, source.trim_matches('/').to_owned())),
            FileSource::Context(context) => context,
        };

        // The layer has the files at their real path, without the symlinks that lead there.
        let tree = context.origin.tree.clone();
        let path = PathBuf::from(&source);
        let resolving = self.solver.store.spawn(move |_| {
            let found = tree.root().and_then(|root| root.resolve(&path, &tree, true));
            found.ok().and_then(|found| found.path.to_str().map(str::to_owned))
        });
        let part = resolving.await.map_err(|_| BuildError::Stopped)?;

        let mut request = CopyRequest::whole_context(context, self.solver.now);
        request.parents = true;
        request.sources[0].path.clone_from(&source);
        let description = format!("mounted from the context: {source}");

        // Bypass the remote cache in both directions. Mounted files are meant to stay out of
        // images, and an imported layer could poison the local cache, where the result is keyed by
        // the context's contents.
        let cache_records = Arc::default();
        let imported = Arc::default();
        let builder = CopyLayerBuilder {
            cache_records,
            imported,
            // Incremental compilers compare these times with their output in a cache mount.
            needs_current_times: true,
            epoch: None,
            ..self.layer_builder(Vec::new(), &description)
        };

        let _permit = self.solver.work_permits.acquire().await;
        let built = self.solver.store.spawn(move |_| builder.copy(&request)).await;
        let built = built.map_err(|_| BuildError::Stopped)?;
        let (done, builder) = built.map_err(|error| BuildError::of_copy(location, &error))?;
        let CopyLayerBuilder { operation, keys, cache_records, .. } = builder;
        let files = StageRootfs::from_context(done.layer.clone(), done.id.clone());
        if done.layer.is_some() && !done.is_recorded {
            let keys = async move { Ok(keys) };
            self.cache_result_as(description, cache_records, operation, &done, keys);
        }
        Ok((files, part.unwrap_or_else(|| source.trim_matches('/').to_owned())))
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

    /// Acquires each cache once, in name order, to avoid deadlocks between commands.
    async fn acquire_caches(
        &self,
        inputs: &[Input],
    ) -> Result<BTreeMap<String, CacheGuard>, ImageError> {
        let store = &self.solver.store;
        let mut wanted = BTreeMap::new();
        for input in inputs {
            if let Input::Cache { name, sharing, attrs, from, .. } = input {
                wanted.entry(name.clone()).or_insert((*sharing, *attrs, from.clone()));
            }
        }

        // With `SOURCE_DATE_EPOCH`, a changed source file looks older than the output of the
        // previous build, so incremental compilers would skip it.
        let starts_empty = self.no_cache || self.solver.spec.source_date_epoch.is_some();
        // A cache is emptied only once, so that the steps of the build still share it.
        for name in wanted.keys() {
            let first_use = self.solver.cache_mount_first_use(name);
            let prepare =
                || async { if starts_empty { store.clear_cache(name).await } else { Ok(()) } };
            first_use.get_or_try_init(prepare).await?;
        }

        let mut guards = BTreeMap::new();
        for (name, (sharing, attrs, from)) in wanted {
            let share = PoolShare::new(self.solver.runner.copy_memory_pool());
            let fill = from
                .map(|(files, part)| seed_callback(files, part, self.solver.stop.clone(), share));
            let cache = store.acquire_cache(&name, sharing, attrs, fill).await?;
            guards.insert(name, cache);
        }
        Ok(guards)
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

/// Creates temporary upper and work directories for writes that will be discarded.
fn create_scratch_dirs(
    store: &Inner,
    guards: &mut Vec<ResourceGuard>,
) -> Result<(PathBuf, PathBuf), ImageError> {
    let staging = store.content.staging()?;
    let dirs = ["upper", "work"].map(|name| staging.path().join(name));
    for dir in &dirs {
        let created = std::fs::create_dir(dir);
        created.map_err(|error| ImageError::io("create", dir, error))?;
    }
    guards.push(ResourceGuard::Staging(staging));
    let [upper, work] = dirs;
    Ok((upper, work))
}

/// Returns a callback that seeds a new cache mount.
fn seed_callback(files: StageRootfs, part: String, stop: CancelToken, share: PoolShare) -> Fill {
    Box::new(move |store: &Arc<Inner>, path: &Path| {
        copy::fill(files.tree(store)?, &part, path, stop, share).map_err(|error| match error {
            CopyError::Image(error) => error,
            error => ImageError::io("fill", path, std::io::Error::other(error.to_string())),
        })
    })
}

/// Normalizes `HOST:ADDRESS` to the `HOST=ADDRESS` form used for containers.
fn extra_host(text: &str) -> String {
    if text.contains('=') { text.to_owned() } else { text.replacen(':', "=", 1) }
}
