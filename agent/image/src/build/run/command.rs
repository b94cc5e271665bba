//! Executes RUN instructions: resolves mounts, checks the cache and commits the result as a layer.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};
use shoal_dockerfile::{Instruction, Mount, Network, Owner, Place, Run, Sharing as Shared};
use tokio::sync::mpsc;

use super::isolate_layer::{Own, exposure};
use super::mount_stubs::{date, tidy};
use super::{Command, CommandMount, Keep, MountSource, NetworkMode, Written};
use crate::build::cache::step_dedup::Twin;
use crate::build::copy;
use crate::build::copy::instruction::Put;
use crate::build::copy::layer::{Done, Mason};
use crate::build::error::{BuildError, CopyError, at};
use crate::build::progress::Step;
use crate::build::solve::builtin_args;
use crate::build::solve::solver::Given;
use crate::build::solve::stage::Work;
use crate::build::solve::stage_rootfs::{Files, Layer};
use crate::error::ImageError;
use crate::oci::digest::{Algorithm, Digest, Hasher};
use crate::store::{Fill, Held, Inner, Like, Sharing};
use crate::task::cancel::Stop;

/// Capacity of the command output channel, in chunks.
const PIECES: usize = 16;
const SSH_AGENT: &str = "/run/buildkit/ssh_agent";
/// File mode of an executable heredoc.
const PROGRAM: u32 = 0o755;

/// A mount source, resolved before the command is scheduled.
enum Input {
    /// A subpath of a stage, an image or a context.
    Files { files: Files, part: String, target: String, writable: bool },
    Cache {
        name: String,
        sharing: Sharing,
        target: String,
        writable: bool,
        like: Like,
        /// The files and subpath that seed a new cache.
        from: Option<(Files, String)>,
    },
    /// A mount whose contents are not hashed as a file input and do not end up in the image.
    Other(CommandMount),
}

/// The inputs of a command and their description for the cache key.
#[derive(Default)]
struct Inputs {
    all: Vec<Input>,
    about: Vec<Value>,
    /// Environment entries for secrets and `SSH_AUTH_SOCK`.
    env: Vec<String>,
    secrets: Vec<Arc<[u8]>>,
    /// The number of mounts per secret ID.
    mounted: BTreeMap<String, usize>,
}

/// Maximum number of times one command may mount a secret. Each mount is a copy in memory.
const MOST_COPIES: usize = 8;

impl Inputs {
    /// Returns the inputs whose contents are part of the cache key.
    fn files(&self) -> impl Iterator<Item = &Files> {
        self.all.iter().filter_map(|input| match input {
            Input::Files { files, .. } | Input::Cache { from: Some((files, _)), .. } => Some(files),
            Input::Cache { from: None, .. } | Input::Other(_) => None,
        })
    }

    fn file(&mut self, data: Arc<[u8]>, target: String, owner: Owner) {
        let Owner { uid, gid, mode } = owner;
        let source = MountSource::File { data, mode, owner: (uid, gid) };
        self.all.push(Input::Other(CommandMount { target, source }));
    }
}

/// Computes a command's cache key from its operation digest, rootfs and mounted files.
async fn key(about: Digest, image: Files, inputs: Vec<Files>) -> Result<Vec<Digest>, ImageError> {
    let mut hasher = Hasher::new(Algorithm::Sha256);
    hasher.update(about.as_str().as_bytes());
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

impl Work<'_> {
    pub(in crate::build) async fn run(
        &self,
        instruction: &Instruction,
        run: &Run,
        step: &mut Step,
    ) -> Result<Done, BuildError> {
        let place = &instruction.place;
        let network = self.network(run, place)?;
        let process = self.state.process(run);
        let mut inputs = Inputs::default();
        if let Some(script) = &process.script {
            let owner = Owner { uid: 0, gid: 0, mode: PROGRAM };
            inputs.file(script.content.as_bytes().into(), script.path.clone(), owner);
        }
        for mount in self.state.mounts(run)? {
            self.find_input(mount, &mut inputs, place).await?;
        }
        let scope = self.state.scope();
        let about = json!({
            "args": process.args, "script": process.script.map(|script| script.content),
            "env": scope.used(instruction), "in": self.state.working_dir(), "as": self.user(),
            "mounts": inputs.about, "network": format!("{network:?}"), "insecure": run.insecure,
            "hosts": self.solver.spec.extra_hosts, "platform": self.platform.to_string(),
            "epoch": self.solver.spec.source_date_epoch,
            "hostname": builtin_args::hostname(&self.solver.spec),
        });
        let about = Digest::of(about.to_string().as_bytes());
        let files: Vec<Files> = inputs.files().cloned().collect();
        // Wait for pending layer digests only if this command has run before, so that a cache hit
        // is possible.
        let is_settled = self.files.is_settled() && files.iter().all(Files::is_settled);
        let mut keys = Vec::new();
        if !self.is_fresh && (is_settled || self.knows_step(&about)) {
            keys = key(about.clone(), self.files.clone(), files.clone()).await?;
        }
        if let Some(found) = self.find(keys.clone()).await? {
            return Ok(found);
        }
        let twin = self.twin(&about, &files).map_err(at(place))?;
        // Check the cache again while holding the dedup entry, so that a step that just finished is
        // not missed.
        if let Some(found) = self.find(keys).await? {
            return Ok(found);
        }
        if !self.solver.runner.runs(&self.platform) {
            return Err(at(place)(format!(
                "cannot run commands for {} on this host; build on a matching host or enable \
                 emulation (on Debian: apt install qemu-user-static)",
                self.platform
            )));
        }
        let mut first = match twin.try_lock() {
            Ok(first) => first,
            Err(_) => {
                step.run().await;
                step.say("waiting for an identical command that is running in another stage or build\n").await;
                twin.lock().await
            }
        };
        if let Some(done) = first.clone() {
            let keys = key(about.clone(), self.files.clone(), files);
            self.remember(instruction, about, done.layer.clone(), done.created, keys);
            return Ok(Done { is_cached: true, ..done });
        }
        let _turn = self.solver.turns.acquire().await;
        step.run().await;
        let mut env = scope.environment();
        env.extend(scope.proxies());
        let secrets = std::mem::take(&mut inputs.secrets);
        env.append(&mut inputs.env);
        let command = self.command(process.args, env, inputs, network, run.insecure).await;
        let command = command.map_err(at(place))?;
        let (sender, output) = mpsc::channel(PIECES);
        let running = self.solver.runner.run(command, sender);
        let (ended, tail) = tokio::join!(running, step.follow(output, &secrets));
        let (command, code) = ended.map_err(at(place))?;
        match code {
            Ok(0) => {}
            Ok(code) => {
                let message = format!("the command failed with exit code {code}");
                let diagnostic = place.error(message);
                return Err(BuildError::Command { diagnostic, output: tail });
            }
            Err(error) => {
                let diagnostic = place.error(format!("cannot run the command: {error}"));
                return Err(BuildError::Command { diagnostic, output: tail });
            }
        }
        let layer = self.take(command).await.map_err(at(place))?;
        let created = self.created();
        let keys = key(about.clone(), self.files.clone(), files);
        self.remember(instruction, about, layer.clone(), created, keys);
        let done = Done { layer, created, is_cached: false, is_kept: false };
        *first = Some(done.clone());
        Ok(done)
    }

    /// Returns the dedup entry for this command and its inputs, shared across builds. Layers are
    /// identified by directory because their digests may still be pending.
    fn twin(&self, about: &Digest, inputs: &[Files]) -> Result<Arc<Twin>, ImageError> {
        let store = &self.solver.store;
        let mut key = about.to_string();
        for files in std::iter::once(&self.files).chain(inputs) {
            let _ = write!(key, " {:?}", files.folders(store)?);
        }
        let inflight = &self.solver.shared.inflight_steps;
        Ok(self.solver.twins.of(Digest::of(key.as_bytes()), self.is_fresh, inflight))
    }

    /// Returns whether this operation has been cached for any inputs.
    fn knows_step(&self, about: &Digest) -> bool {
        self.solver.store.knows_step(about) || self.solver.imported.knows_step(about)
    }

    fn user(&self) -> &str {
        self.state.config().get("User").and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the command's network mode, after checking that the build has the required
    /// entitlements.
    fn network(&self, run: &Run, place: &Place) -> Result<NetworkMode, BuildError> {
        let allowed = |what: &str| self.solver.spec.entitlements.iter().any(|own| own == what);
        let refuse = |option, what| {
            at(place)(format!("{option} gives the command access to the host; allow it with --allow {what}"))
        };
        if run.insecure && !allowed("security.insecure") {
            return Err(refuse("--security=insecure", "security.insecure"));
        }
        Ok(match (run.network, self.solver.spec.network.as_str()) {
            (Network::None, _) | (Network::Default, "none") => NetworkMode::None,
            (Network::Default, "host") => NetworkMode::Host,
            (Network::Host, "host") => NetworkMode::Host,
            (Network::Host, _) if allowed("network.host") => NetworkMode::Host,
            (Network::Host, _) => return Err(refuse("--network=host", "network.host")),
            (Network::Default, _) => NetworkMode::Default,
        })
    }

    async fn find_input(
        &self,
        mount: Mount,
        inputs: &mut Inputs,
        place: &Place,
    ) -> Result<(), BuildError> {
        // All mount options are part of the key except `from`, because source files are identified
        // by digest.
        let mut said = mount.clone();
        if let Mount::Bind { from, .. } | Mount::Cache { from, .. } = &mut said {
            *from = None;
        }
        inputs.about.push(format!("{said:?}").into());
        match mount {
            Mount::Bind { from, source, target, writable } => {
                let (files, part) = self.part(from.as_deref(), source, place).await?;
                inputs.all.push(Input::Files { files, part, target, writable });
            }
            Mount::Cache { id, sharing, from, source, target, writable, owner } => {
                let mut id = builtin_args::cache_name(&self.solver.spec, id);
                // Like BuildKit, use a separate cache per owner and mode, because another owner's
                // directory may be inaccessible.
                if (owner.uid, owner.gid, owner.mode) != (0, 0, 0o755) {
                    id += &format!(" of {}:{}, mode {:o}", owner.uid, owner.gid, owner.mode);
                }
                let from = match from {
                    Some(from) => Some(self.part(Some(&from), source, place).await?),
                    None => None,
                };
                let begins_with = from.as_ref().map(|(_, part)| part);
                inputs.about.push(json!([id, begins_with]));
                let sharing = match sharing {
                    Shared::Shared => Sharing::Shared,
                    Shared::Private => Sharing::Private,
                    Shared::Locked => Sharing::Locked,
                };
                let like = Like { mode: owner.mode, owner: (owner.uid, owner.gid) };
                inputs.all.push(Input::Cache { name: id, sharing, target, writable, like, from });
            }
            Mount::Tmpfs { target, size } => {
                let source = MountSource::Memory { size: size.unwrap_or(0) };
                inputs.all.push(Input::Other(CommandMount { target, source }));
            }
            Mount::Secret { id, required, target, variable, owner } => {
                let copies = inputs.mounted.entry(id.clone()).or_default();
                *copies += 1;
                if *copies > MOST_COPIES {
                    return Err(at(place)(format!(
                        "secret {id:?} is mounted more than {MOST_COPIES} times"
                    )));
                }
                let own = self.solver.spec.secrets.iter().find(|secret| secret.id == id);
                // A build without the secret must not reuse a result that was built with it.
                inputs.about.push(own.is_some().into());
                let Some(secret) = own else {
                    return match required {
                        true => Err(at(place)(format!(
                            "secret {id:?} is required; pass it with --secret id={id},src=FILE"
                        ))),
                        false => Ok(()),
                    };
                };
                let data: Arc<[u8]> = secret.data.as_slice().into();
                inputs.secrets.push(Arc::clone(&data));
                if let Some(name) = variable {
                    let value = std::str::from_utf8(&data).ok().filter(|text| !text.contains('\0'));
                    let value = value.ok_or_else(|| {
                        at(place)(format!("cannot use secret {id:?} as an environment variable: it must be \
                             UTF-8 without NUL bytes"))
                    })?;
                    inputs.env.push(format!("{name}={value}"));
                }
                if let Some(target) = target {
                    inputs.file(data, target, owner);
                }
            }
            Mount::Ssh { id, required, target, owner } => {
                inputs.about.push(self.solver.ssh.contains_key(&id).into());
                let Some(socket) = self.solver.ssh.get(&id) else {
                    return match required {
                        true => Err(at(place)(format!(
                            "an SSH agent is required; pass it with --ssh {id}"
                        ))),
                        false => Ok(()),
                    };
                };
                let target = target.unwrap_or_else(|| format!("{SSH_AGENT}.{}", inputs.all.len()));
                inputs.env.push(format!("SSH_AUTH_SOCK={target}"));
                let Owner { uid, gid, mode } = owner;
                let source = MountSource::Socket { to: socket.clone(), mode, owner: (uid, gid) };
                inputs.all.push(Input::Other(CommandMount { target, source }));
            }
        }
        Ok(())
    }

    /// Resolves a mount source to layers and a subpath. For a context, only the requested path is
    /// copied into a layer, so ignored files stay hidden and unrelated changes do not invalidate
    /// the cache.
    async fn part(
        &self,
        from: Option<&str>,
        source: String,
        place: &Place,
    ) -> Result<(Files, String), BuildError> {
        let given = match from {
            None => self.solver.context("", place).await?,
            Some(from) => self.solver.files_of(self.number, from, place).await?,
        };
        let context = match given {
            Given::Files(files) => return Ok((files, source.trim_matches('/').to_owned())),
            Given::Context(context) => context,
        };
        let mut put = Put::all(context, self.solver.now);
        put.parents = true;
        put.sources[0].path.clone_from(&source);
        let description = format!("mounted from the context: {source}");
        // Bypass the remote cache in both directions. Mounted files are meant to stay out of
        // images, and an imported layer could poison the local cache, where the result is keyed by
        // the context's contents.
        let (told, imported) = (Arc::default(), Arc::default());
        let mason = Mason { told, imported, ..self.mason(Vec::new(), &description) };
        let _turn = self.solver.turns.acquire().await;
        let laid = self.solver.store.spawn(move |_| mason.put(&put)).await;
        let (done, mason) = laid.map_err(|_| BuildError::Stopped)?.map_err(at(place))?;
        let Mason { about, keys, told, .. } = mason;
        let files = Files::of_context(done.layer.clone(), keys.last().cloned());
        if let Some(layer) = done.layer.filter(|_| !done.is_kept) {
            let keys = async move { Ok(keys) };
            self.remember_as(description, told, about, Some(layer), done.created, keys);
        }
        Ok((files, source.trim_matches('/').to_owned()))
    }

    /// Prepares the command and its mounts, waiting for any locked caches.
    async fn command(
        &self,
        args: Vec<String>,
        env: Vec<String>,
        inputs: Inputs,
        network: NetworkMode,
        is_insecure: bool,
    ) -> Result<Command, ImageError> {
        let (solver, store) = (self.solver, &self.solver.store);
        let id = solver.runner.new_id();
        let id = id.map_err(|error| {
            ImageError::io("generate a command ID in", store.content.layout().root(), error)
        })?;
        let caches = self.hold_caches(&inputs.all).await?;
        let (mut mounts, mut held) = (Vec::new(), Vec::new());
        for input in inputs.all {
            match input {
                Input::Files { files, part, target, writable } => {
                    let mut folders = files.folders(store)?;
                    let mut writes = None;
                    // A read-only overlay needs at least two lower directories.
                    if writable || folders.len() == 1 {
                        let (upper, work) = scratch(store, &mut held)?;
                        match writable {
                            true => writes = Some((upper, work)),
                            false => folders.push(upper),
                        }
                    }
                    let source = MountSource::Layers { folders, part, writes };
                    mounts.push(CommandMount { target, source });
                }
                Input::Cache { name, target, writable, .. } => {
                    let path = caches[&name].path.clone();
                    let source = MountSource::Folder { path, is_writable: writable };
                    mounts.push(CommandMount { target, source });
                }
                Input::Other(mount) => mounts.push(mount),
            }
        }
        held.extend(caches.into_values().map(Keep::Cache));
        let (names, own) = (self.files.names(), id.clone());
        let files = store.blocking(&id, move |store| Written::new(store, &own, names)).await?;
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
            files,
            _held: held,
        })
    }

    /// Acquires each cache once, in name order, to avoid deadlocks between commands.
    async fn hold_caches(&self, inputs: &[Input]) -> Result<BTreeMap<String, Held>, ImageError> {
        let store = &self.solver.store;
        let mut wanted = BTreeMap::new();
        for input in inputs {
            if let Input::Cache { name, sharing, like, from, .. } = input {
                wanted.entry(name.clone()).or_insert((*sharing, *like, from.clone()));
            }
        }
        let mut held = BTreeMap::new();
        for (name, (sharing, like, from)) in wanted {
            let fill = from.map(|(files, part)| fill(files, part, self.solver.stop.clone()));
            let cache = store.hold_cache(&name, sharing, like, fill).await?;
            held.insert(name, cache);
        }
        Ok(held)
    }

    /// Commits the command's changes as a layer. Returns `None` if nothing changed.
    async fn take(&self, command: Command) -> Result<Option<Arc<Layer>>, ImageError> {
        let (files, epoch) = (self.files.clone(), self.solver.spec.source_date_epoch);
        let (stop, everywhere) = (self.solver.stop.clone(), self.solver.runner.mount_points());
        let hashing = Arc::clone(&self.solver.hashing);
        self.solver
            .store
            .blocking(&command.id.clone(), move |store| {
                let own = Own::of(store, command.snapshot(), exposure(&command), &stop)?;
                let upper = own.path();
                let io = |error| ImageError::io("read", upper, error);
                let asked = command.mounts.iter().map(|mount| &mount.target[..]);
                let targets = everywhere.iter().copied().chain(asked);
                if !tidy(upper, &files.tree(store)?, targets).map_err(io)? {
                    return Ok(None);
                }
                if let Some(epoch) = epoch {
                    date(upper, epoch).map_err(io)?;
                }
                let (name, lease) = store.take_layer(upper)?;
                Ok(Some(Layer::made(store, name, lease, hashing)))
            })
            .await
    }
}

/// Creates temporary upper and work directories for writes that will be discarded.
fn scratch(store: &Inner, held: &mut Vec<Keep>) -> Result<(PathBuf, PathBuf), ImageError> {
    let staging = store.content.staging()?;
    let folders = ["upper", "work"].map(|name| staging.path().join(name));
    for folder in &folders {
        let made = std::fs::create_dir(folder);
        made.map_err(|error| ImageError::io("create", folder, error))?;
    }
    held.push(Keep::Staging(staging));
    let [upper, work] = folders;
    Ok((upper, work))
}

/// Returns a callback that seeds a new cache mount.
fn fill(files: Files, part: String, stop: Stop) -> Fill {
    Box::new(move |store: &Arc<Inner>, path: &Path| {
        copy::fill(files.tree(store)?, &part, path, stop).map_err(|error| match error {
            CopyError::Image(error) => error,
            error => ImageError::io("fill", path, std::io::Error::other(error.to_string())),
        })
    })
}

/// Normalizes `HOST:ADDRESS` to the `HOST=ADDRESS` form used for containers.
fn extra_host(text: &str) -> String {
    if text.contains('=') { text.to_owned() } else { text.replacen(':', "=", 1) }
}
