//! Inputs that the builder requests from its client when a step needs them.
//!
//! BuildKit's clients cannot list their secrets or credentials, and only the builder knows which
//! files a Dockerfile reads. The paths that the plan names literally are synced together when the
//! build starts. A step that reads other paths, for example through a variable or an ONBUILD
//! trigger, syncs them into a mirror of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::future::{BoxFuture, join_all};
use shoal_dockerfile::{Dockerfile, Kind, Origin, Plan, join_path};
use shoal_lock::Mutex;
use shoal_proto::v1::{BuildSecret, ContextSelection};
use tokio::sync::OnceCell;
use tokio_util::io::InspectReader;

use super::context::{Context, OpenContext};
use super::context_sync::{self, KnownSecrets, RemoteContext};
use super::fetch;
use super::git::Repository;
use crate::build::error::BuildError;
use crate::build::progress::Reporter;
use crate::build::run::SshAgent;
use crate::registry::{Credentials, RegistryCredentials};
use crate::store::Inner;

/// The response of a [`BuildClient`]. It is an error if the client has stopped responding.
pub type ClientResponse<'a, T> = BoxFuture<'a, Result<T, BuildError>>;

/// A client that provides inputs while its build runs.
pub trait BuildClient: Send + Sync {
    /// Fetches the secret `id`, if the client has it.
    fn secret(&self, id: String) -> ClientResponse<'_, Option<BuildSecret>>;
    /// Returns the SSH agent `id`, if the client forwards it.
    fn ssh_agent(&self, id: String) -> ClientResponse<'_, Option<SshAgent>>;
    /// Fetches the client's credentials for `registry`, if it has any.
    fn credentials(&self, registry: String) -> ClientResponse<'_, Option<Credentials>>;
    /// Starts to sync `selection` into the mirror called `mirror`. Also returns the name of the
    /// transfer.
    fn context(
        &self,
        selection: ContextSelection,
        mirror: String,
    ) -> ClientResponse<'_, (String, RemoteContext)>;
}

/// Normalized paths in a context. The empty path is the whole context.
type Paths = BTreeSet<String>;
type Transfer = Arc<OnceCell<Result<OpenContext, BuildError>>>;

/// The inputs of one build. Without a client, it has only the secrets of the spec.
pub(in crate::build) struct OnDemand {
    client: Option<Arc<dyn BuildClient>>,
    store: Arc<Inner>,
    report: Reporter,
    secrets: KnownSecrets,
    /// The mirror names of the on-demand contexts, by context name.
    mirrors: BTreeMap<String, String>,
    /// The paths that the plan names literally, by context name.
    planned: OnceLock<BTreeMap<String, Paths>>,
    transfers: Mutex<BTreeMap<(String, Paths), Transfer>>,
}

impl OnDemand {
    pub(in crate::build) fn new(
        client: Option<Arc<dyn BuildClient>>,
        contexts: &BTreeMap<String, Context>,
        secrets: &[BuildSecret],
        store: &Arc<Inner>,
        report: &Reporter,
    ) -> Arc<Self> {
        let mirrors = contexts.iter().filter_map(|(name, context)| match context {
            Context::OnDemand(mirror) => Some((name.clone(), mirror.clone())),
            _ => None,
        });
        Arc::new(Self {
            client,
            store: Arc::clone(store),
            report: report.clone(),
            secrets: Arc::new(Mutex::new(secrets.to_vec())),
            mirrors: mirrors.collect(),
            planned: OnceLock::new(),
            transfers: Mutex::default(),
        })
    }

    /// Returns the secret `id`, requesting it from the client if it is not known yet.
    pub(in crate::build) async fn secret(
        &self,
        id: &str,
    ) -> Result<Option<BuildSecret>, BuildError> {
        let known = self.secrets.lock().iter().find(|secret| secret.id == id).cloned();
        if known.is_some() {
            return Ok(known);
        }

        let Some(client) = &self.client else { return Ok(None) };
        let secret = client.secret(id.to_owned()).await?;
        self.secrets.lock().extend(secret.clone());
        Ok(secret)
    }

    pub(in crate::build) async fn ssh_agent(
        &self,
        id: &str,
    ) -> Result<Option<SshAgent>, BuildError> {
        let Some(client) = &self.client else { return Ok(None) };
        client.ssh_agent(id.to_owned()).await
    }

    /// Adds the client's credentials for `registry` to `known`.
    pub(in crate::build) async fn credentials(
        &self,
        mut known: RegistryCredentials,
        registry: &str,
    ) -> RegistryCredentials {
        if let Some(client) = &self.client
            && let Ok(Some(provided)) = client.credentials(registry.to_owned()).await
        {
            known.insert(registry, provided);
        }
        known
    }

    /// Records the paths that `plan` reads. Only the first call has an effect.
    pub(in crate::build) fn set_plan(&self, file: &Dockerfile, plan: &Plan) {
        if !self.mirrors.is_empty() {
            self.planned.get_or_init(|| planned_paths(file, plan));
        }
    }

    /// Syncs the planned paths. The steps that read them report any error.
    pub(in crate::build) async fn prefetch(&self) {
        let Some(planned) = self.planned.get() else { return };
        let mut transfers = Vec::new();
        for name in planned.keys() {
            transfers.push(self.context(name, &[], 0));
        }
        join_all(transfers).await;
    }

    /// Returns a copy of the context `name` that contains at least `paths`, or `None` if the
    /// context is not synced on demand. `line` is the step's line in the Dockerfile.
    pub(in crate::build) async fn context(
        &self,
        name: &str,
        paths: &[String],
        line: usize,
    ) -> Option<Result<OpenContext, BuildError>> {
        let client = self.client.as_deref()?;
        let mirror = self.mirrors.get(name)?;
        let paths: Paths = paths.iter().map(|path| normalize(path)).collect();
        // A planned directory does not cover a path inside it, which may be a symlink.
        let (paths, mirror) = match self.planned.get().and_then(|planned| planned.get(name)) {
            Some(planned) if planned.contains("") || paths.is_subset(planned) => {
                (planned.clone(), mirror.clone())
            }
            _ if paths.is_empty() => return None,
            _ => (paths, format!("{mirror} for line {line}")),
        };
        let key = (name.to_owned(), paths.clone());
        let transfer = Arc::clone(self.transfers.lock().entry(key).or_default());
        // An empty selection requests the whole context.
        let paths = if paths.contains("") { Vec::new() } else { Vec::from_iter(paths) };
        let selection = ContextSelection { name: name.to_owned(), paths };
        Some(transfer.get_or_init(|| self.sync(client, selection, mirror)).await.clone())
    }

    async fn sync(
        &self,
        client: &dyn BuildClient,
        selection: ContextSelection,
        mirror: String,
    ) -> Result<OpenContext, BuildError> {
        let mut step = self.report.step(match selection.name.as_str() {
            "" => "[internal] load build context".to_owned(),
            name => format!("[context {name}] load from client"),
        });
        step.start().await;

        let (transfer, mut remote) = client.context(selection, mirror).await?;
        let total = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&total);
        let mut progress = step.transfer_progress();
        remote.archive = Box::new(InspectReader::new(remote.archive, move |data: &[u8]| {
            progress(counter.fetch_add(data.len() as u64, Ordering::Relaxed));
        }));

        let secrets = Arc::clone(&self.secrets);
        let synced =
            context_sync::open(&self.store, &transfer, remote, secrets, &self.report).await;
        step.set_current_bytes(total.load(Ordering::Relaxed));
        match &synced {
            Ok(_) => step.finish(false).await,
            Err(error) => step.fail(&error.to_string()).await,
        }
        synced.map_err(|error| BuildError::of_context("sync the build context", &error))
    }
}

fn normalize(path: &str) -> String {
    join_path("/", path).trim_start_matches('/').to_owned()
}

/// Returns the COPY and ADD sources that contain no variable, by context name.
fn planned_paths(file: &Dockerfile, plan: &Plan) -> BTreeMap<String, Paths> {
    let mut planned = BTreeMap::<String, Paths>::new();
    for &stage in plan.order.iter().filter(|stage| !plan.stages[**stage].is_replaced) {
        for instruction in &file.stages[stage].instructions {
            let (from, files) = match &instruction.kind {
                Kind::Copy(copy) => (copy.from.as_ref(), &copy.files),
                Kind::Add(add) => (None, &add.files),
                _ => continue,
            };
            let name = match from.map(|from| plan.origin(stage, from, &instruction.location)) {
                None => String::new(),
                Some(Ok(Origin::Context(name))) => name,
                Some(_) => continue,
            };

            let literal = files.sources.iter().filter(|source| !source.raw().contains('$'));
            for path in literal.filter_map(|source| source.expand(&plan.globals).ok()) {
                if !fetch::is_remote(&path) && Repository::parse(&path).is_none() {
                    planned.entry(name.clone()).or_default().insert(normalize(&path));
                }
            }
        }
    }
    planned
}
