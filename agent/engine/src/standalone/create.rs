//! Creates standalone containers. All validation happens here, before anything starts.

use std::str::FromStr;
use std::sync::Arc;

use shoal_image::{Image, Platform, Reference, Snapshot};
use shoal_proto::TaskId;
use shoal_proto::spec::size;
use shoal_proto::v1::{
    self, ContainerConfig, ContainerRecord, ContainerRestart, ContainerSpec, ContainerStateInfo,
    CreateContainerRequest, Payload, RegistryAuth, Removal,
};

use super::{
    StandaloneContainer, StandaloneContainers, StandaloneError, lock, name, network,
    network_attachment, now,
};
use crate::host::random_bits;
use crate::{Caller, container};

/// The inputs of a new container that only the cluster provides.
#[derive(Default)]
pub(super) struct ClusterInputs {
    /// See [`CreateContainerRequest::payloads`].
    pub(super) payloads: Vec<Payload>,
    /// See [`ContainerRecord::debug_target`].
    pub(super) debug_target: String,
    /// See [`ContainerRecord::is_one_off`].
    pub(super) is_one_off: bool,
    /// See [`ContainerRecord::image_limits`].
    pub(super) image_limits: Vec<v1::ImageLimit>,
}

impl StandaloneContainers {
    /// Creates a container with its writable layer and volumes, pulling its image if necessary.
    pub(crate) async fn create(
        &self,
        request: CreateContainerRequest,
        caller: &Caller,
    ) -> Result<Arc<StandaloneContainer>, StandaloneError> {
        let mut config = request.config.unwrap_or_default();
        // A client that recreates a container sends back the hostname that `inspect` showed. Do not
        // take an inherited hostname for an explicit one.
        if self.inherited_hostname(config.spec()).as_ref() == Some(&config.spec().hostname) {
            config.spec.get_or_insert_default().hostname.clear();
        }

        if let Some(oversize) = size::of_container(config.spec(), &[]).first() {
            return Err(StandaloneError::Invalid(oversize.to_string()));
        }

        let image = tokio::select! {
            image = self.resolve_or_pull_image(&config, &request.pull, request.platform, request.registry_auth) => image?,
            // A pull can be slow, so do not create the container after the client has disconnected.
            () = caller.disconnected() => return Err(StandaloneError::Failed("create canceled: the client disconnected".to_owned())),
        };

        let inputs = ClusterInputs { payloads: request.payloads, ..ClusterInputs::default() };
        self.create_from_image(config, image, inputs).await
    }

    /// Creates a container from an image that is on this node.
    pub(super) async fn create_from_image(
        &self,
        mut config: ContainerConfig,
        image: Image,
        inputs: ClusterInputs,
    ) -> Result<Arc<StandaloneContainer>, StandaloneError> {
        let spec = config.spec.clone().unwrap_or_default();
        self.validate_and_normalize(&mut config, &spec, &image)?;
        self.check_payloads(&spec, &inputs.payloads)?;

        let bits = random_bits().map_err(|error| StandaloneError::Failed(error.to_string()))?;
        // Use the task ID format, since both identify containers.
        let id = TaskId::from_random(bits).to_string();
        let naming = self.shared.naming.lock().await;
        config.name = self.choose_name(&config.name, bits)?;
        let _creating = CreationGuard::new(self, &id);

        let mut record = new_record(&id, config, &image);
        record.debug_target = inputs.debug_target;
        record.is_one_off = inputs.is_one_off;
        record.image_limits = inputs.image_limits;
        record.networks = self.reserve_attachments(&record).await?;
        let may_have_volumes = match container::effective_mounts(&spec, &image.config) {
            Ok(mounts) => !mounts.is_empty(),
            Err(_) => true,
        };
        if may_have_volumes {
            // Mark it for removal until its volumes exist, so that a restarted agent cleans it up.
            record.set_removal(Removal::WithVolumes);
        }
        let snapshot = self.save_new(&record, &image).await?;

        let is_new = true;
        let container = StandaloneContainer::new(record, is_new);
        *lock(&container.sent_payloads) = inputs.payloads;
        self.history().set_image_labels(&id, &image.config);
        // Only operations on this container wait while its volumes are populated.
        let busy = container.busy.lock().await;
        lock(&self.shared.list).insert(id.clone(), container.clone());
        drop(naming);

        let created = self.create_volumes(&container, &spec, &image, &snapshot).await;
        drop(busy);
        if let Err(error) = created {
            let force = false;
            let with_volumes = true;
            self.remove(&container, force, with_volumes).await?;
            return Err(StandaloneError::Failed(error.to_string()));
        }

        self.emit_event(&container, "create", &[]);
        // Sync in the background, so that it overlaps with start preparation.
        let this = self.clone();
        let created = container.clone();
        shoal_spawn::task(async move { this.persist(&created).await });
        Ok(container)
    }

    /// Checks `config` and brings it into its stored form. `spec` is its spec as the client sent
    /// it.
    fn validate_and_normalize(
        &self,
        config: &mut ContainerConfig,
        spec: &ContainerSpec,
        image: &Image,
    ) -> Result<(), StandaloneError> {
        check(config)?;
        container::check(self.node(), spec, &image.config)
            .map_err(|error| StandaloneError::Invalid(error.to_string()))?;

        let stored_spec = config.spec.get_or_insert_default();
        self.pin_namespaces(stored_spec);
        self.check_namespaces(stored_spec)?;

        network_attachment::check(config)?;
        network::check_ports(config)?;
        shoal_proto::net::port::canonicalize(&mut config.ports);
        Ok(())
    }

    /// Checks that the namespaces that `spec` requests can be resolved. Each start resolves them
    /// again.
    fn check_namespaces(&self, spec: &ContainerSpec) -> Result<(), StandaloneError> {
        self.namespaces(spec).map(drop)
    }

    /// Returns the `requested` name if it is valid and free, or generates a name from `bits` if it
    /// is empty. The caller must hold the naming lock.
    fn choose_name(&self, requested: &str, bits: u128) -> Result<String, StandaloneError> {
        let requested = name::strip_slash(requested).to_owned();
        if requested.is_empty() {
            return Ok(name::generate(bits, |name| self.is_taken(name)));
        }

        name::check(&requested).map_err(StandaloneError::Invalid)?;
        self.reject_task_name(&requested)?;
        if let Ok(other) = self.find(&requested)
            && other.name() == requested
        {
            let message = format!(
                "the name {requested:?} is already in use by container {}; remove or rename that \
                 container first",
                container::short_id(&other.id)
            );
            return Err(StandaloneError::NameInUse {
                name: requested,
                id: other.id.clone(),
                message,
            });
        }
        Ok(requested)
    }

    /// Creates the writable layer of a new container and saves its record.
    async fn save_new(
        &self,
        record: &ContainerRecord,
        image: &Image,
    ) -> Result<Snapshot, StandaloneError> {
        let failed = |error: shoal_image::ImageError| StandaloneError::Failed(error.to_string());
        let snapshot =
            self.node().images.prepare_snapshot(&record.id, image).await.map_err(failed)?;
        if let Err(error) = self.shared.store.save(record) {
            // Report the original error rather than a cleanup failure.
            let _ = self.node().images.remove_snapshot(&record.id).await;
            return Err(StandaloneError::Failed(format!(
                "cannot save the container's record: {error}"
            )));
        }
        Ok(snapshot)
    }

    /// Creates and populates the volumes of a new container, and then clears its removal mark.
    async fn create_volumes(
        &self,
        container: &StandaloneContainer,
        spec: &ContainerSpec,
        image: &Image,
        snapshot: &Snapshot,
    ) -> anyhow::Result<()> {
        let created =
            container::create_volumes(self.node(), &container.id, spec, &image.config, snapshot)
                .await;

        // Volumes stay mounted only while the container runs.
        let node = self.node().clone();
        let holder = container.id.clone();
        let _ = shoal_spawn::blocking(move || node.volumes.release(&holder)).await;

        if created.is_ok() {
            self.change(container, |record| record.set_removal(Removal::None));
        }
        created
    }

    pub(super) fn is_taken(&self, name: &str) -> bool {
        self.all().iter().any(|container| container.name() == name)
    }

    /// Returns the container's image, which it pulls if the policy in `pull` requires that. An
    /// empty policy means `missing`.
    async fn resolve_or_pull_image(
        &self,
        config: &ContainerConfig,
        pull: &str,
        platform: Option<v1::Platform>,
        auth: Option<RegistryAuth>,
    ) -> Result<Image, StandaloneError> {
        let invalid = |error: &dyn std::fmt::Display| StandaloneError::Invalid(error.to_string());
        let images = &self.node().images;
        let name = config.spec.as_ref().map_or("", |spec| &spec.image);
        let wanted_platform = platform.as_ref().map(Platform::from);

        let variant = wanted_platform
            .as_ref()
            .and_then(|wanted_platform| images.variant_of(name, wanted_platform));
        let is_modeled_on_service = !config.service_id.is_empty();
        let local = if is_modeled_on_service {
            // Resolve the name as the service's tasks do: `db` is a name, never an ID prefix.
            container::image_mounts::resolve_local(self.node(), name).await
        } else {
            images.resolve(variant.as_ref().map_or(name, |id| id.as_str())).await
        };
        let local = local.map_err(|error| invalid(&error))?;
        // Ignore a local image for another platform.
        let local = local.filter(|image| match &wanted_platform {
            Some(wanted_platform) => wanted_platform.rank(&image.platform).is_some(),
            None => !container::image_mounts::is_platform_mismatch(
                name,
                &image.manifest_digest,
                &image.platform,
            ),
        });

        let reference = || Reference::from_str(name).map_err(|error| invalid(&error));
        match (pull, local) {
            ("" | "missing" | "never", Some(image)) => Ok(image),
            ("never", None) => Err(StandaloneError::ImageNotFound {
                name: name.to_owned(),
                message: match &wanted_platform {
                    None => format!("no such image: {name}"),
                    Some(wanted_platform) => format!("no such image for {wanted_platform}: {name}"),
                },
            }),
            ("" | "missing", None) | ("always", _) => {
                let platform = wanted_platform.unwrap_or_else(Platform::host);
                let credentials = self.node().registry_auth(auth);
                let pulled = images.pull(&reference()?, &platform, &credentials, |_| {}).await;
                pulled.map_err(|error| StandaloneError::Failed(error.to_string()))
            }
            (other, _) => Err(StandaloneError::Invalid(format!(
                "pull policy {other:?} is unknown; valid values: missing, always and never"
            ))),
        }
    }

    pub(crate) async fn rename(
        &self,
        container: &StandaloneContainer,
        name: &str,
    ) -> Result<(), StandaloneError> {
        let _naming = self.shared.naming.lock().await;
        let name = name::strip_slash(name);
        name::check(name).map_err(StandaloneError::Invalid)?;
        self.reject_task_name(name)?;

        if container.name() == name {
            let message = "cannot rename a container with the same name as its current name";
            return Err(StandaloneError::Invalid(message.to_owned()));
        }
        if let Some(other) = self.all().iter().find(|container| container.name() == name) {
            let message = format!("the name {name:?} is taken");
            return Err(StandaloneError::NameInUse {
                name: name.to_owned(),
                id: other.id.clone(),
                message,
            });
        }

        let old = container.name();
        self.change(container, |record| {
            record.config.get_or_insert_default().name = name.to_owned();
        });
        self.emit_event(container, "rename", &[("oldName", format!("/{old}"))]);
        self.apply_network().await;
        self.shared.sync_needed.notify_one();
        Ok(())
    }
}

/// Guard that marks a container as being created, so that its addresses are kept although it has no
/// record yet. Dropping it releases them if creation failed.
struct CreationGuard<'a> {
    standalone: &'a StandaloneContainers,
    id: &'a str,
}

impl<'a> CreationGuard<'a> {
    fn new(standalone: &'a StandaloneContainers, id: &'a str) -> Self {
        lock(&standalone.shared.creating).insert(id.to_owned());
        Self { standalone, id }
    }
}

impl Drop for CreationGuard<'_> {
    fn drop(&mut self) {
        lock(&self.standalone.shared.creating).remove(self.id);
        self.standalone.shared.sync_needed.notify_one();
    }
}

/// Rejects conflicting options.
pub(super) fn check(config: &ContainerConfig) -> Result<(), StandaloneError> {
    let restart = config.restart.unwrap_or_default();
    if config.auto_remove && restart.condition() != ContainerRestart::No {
        return Err(StandaloneError::Invalid(
            "conflicting options: --rm cannot be used with --restart".to_owned(),
        ));
    }
    let limits = config.spec.as_ref().and_then(|spec| spec.limits.as_ref());
    let has_cpus = limits.is_some_and(|limits| limits.nano_cpus > 0);
    let has_quota = limits.is_some_and(|limits| limits.cpu_quota > 0 || limits.cpu_period > 0);
    if has_cpus && has_quota {
        return Err(StandaloneError::Invalid(
            "conflicting options: cpus cannot be used with cpu-quota or cpu-period".to_owned(),
        ));
    }
    Ok(())
}

/// Returns the JSON image configuration `config` with `check` added in Docker's format.
fn with_health_check(config: &str, check: &shoal_image::HealthCheck) -> String {
    let Ok(mut value) = serde_json::from_str::<serde_json::Value>(config) else {
        return config.to_owned();
    };
    let nanos = |duration: std::time::Duration| u64::try_from(duration.as_nanos()).unwrap_or(0);
    value["config"]["Healthcheck"] = serde_json::json!({
        "Test": check.test,
        "Interval": nanos(check.interval),
        "Timeout": nanos(check.timeout),
        "StartPeriod": nanos(check.start_period),
        "StartInterval": nanos(check.start_interval),
        "Retries": check.retries,
    });
    value.to_string()
}

/// Returns the record of a container that has never run.
fn new_record(id: &str, config: ContainerConfig, image: &Image) -> ContainerRecord {
    let image_config = image.config.to_string().unwrap_or_default();
    let image_config = match &image.health_check {
        None => image_config,
        // The health check is a Docker extension that the OCI types omit.
        Some(check) => with_health_check(&image_config, check),
    };
    ContainerRecord {
        id: id.to_owned(),
        config: Some(config),
        created_at: now(),
        state: Some(ContainerStateInfo::default()),
        image_id: image.id.to_string(),
        image_config,
        ..ContainerRecord::default()
    }
}
