//! Resolves the script and the `--mount` options of a RUN instruction, before it is scheduled.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};
use shoal_dockerfile::{Mount, Owner, Process, Run, Sharing as Shared, SourceLocation};

use super::credentials::secret_as_text;
use super::{CommandMount, MountSource};
use crate::build::MAIN_CONTEXT;
use crate::build::copy::instruction::CopyRequest;
use crate::build::copy::layer::CopyLayerBuilder;
use crate::build::error::BuildError;
use crate::build::solve::builtin_args;
use crate::build::solve::solver::FileSource;
use crate::build::solve::stage::StageBuilder;
use crate::build::solve::stage_rootfs::StageRootfs;
use crate::oci::digest::Digest;
use crate::store::{DirAttrs, Sharing};

const SSH_AGENT: &str = "/run/buildkit/ssh_agent";
/// File mode of an executable heredoc.
const SCRIPT_MODE: u32 = 0o755;

/// A mount source, resolved before the command is scheduled.
pub(super) enum Input {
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
pub(super) struct Inputs {
    pub(super) all: Vec<Input>,
    pub(super) key_parts: Vec<Value>,
    /// Environment entries for secrets and `SSH_AUTH_SOCK`.
    pub(super) env: Vec<String>,
    pub(super) secrets: Vec<Arc<[u8]>>,
    /// The number of mounts per secret ID.
    pub(super) mounted: BTreeMap<String, usize>,
    /// Whether the command gets a secret, an SSH agent or a cache mount, whose contents are not in
    /// the cache key.
    pub(super) has_private_mount: bool,
}

impl Inputs {
    /// Returns the inputs whose contents are part of the cache key.
    pub(super) fn files(&self) -> impl Iterator<Item = &StageRootfs> {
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

impl StageBuilder<'_> {
    /// Resolves the command's script and mounts.
    pub(super) async fn resolve_inputs(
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
                inputs.has_private_mount = true;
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
                inputs.has_private_mount = true;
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
                inputs.has_private_mount = true;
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
}
