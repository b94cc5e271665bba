//! Gathers the facts for a plan from Docker, the project's files and the cluster. Changes nothing.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use shoal_deploy::pin_images::ResolvePolicy;
use shoal_deploy::{DeployOptions, DeployState};
use shoal_proto::api::consequence::Consent;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::bytesize::ByteSize;
use shoal_proto::v1::{
    ConsequenceKind, FileChoices, GetInfoResponse, GetIngressRequest, ListNetworksRequest,
    RolloutOptions, SecretChoice, StackCutover, StackSpec, VolumeReplicas,
};

use super::container::Container;
use super::docker::{items, text};
use super::journal::{Journal, Phase};
use super::machine::{Engines, StackState};
use super::plan::{Facts, Plan};
use super::steps::Migration;
use super::{autostart, images, secrets_configs, volumes};
use crate::command::stack::{ComposeOrigin, LoadedStack, deploy_error};
use crate::command::volume::records;
use crate::ui::output;

/// How long the stack must stay healthy before its ports open. It adds to the downtime.
pub(super) const MONITOR_PERIOD: Duration = Duration::from_secs(1);

pub(super) struct Survey {
    pub(super) plan: Plan,
    /// The project, adjusted to what runs in Docker.
    pub(super) loaded: LoadedStack,
    /// The command that deploys the same files later.
    pub(super) deploy_command: String,
}

/// Makes the plan and prints it.
pub(super) async fn run(
    migration: &mut Migration<'_>,
    journal: &Journal,
) -> anyhow::Result<Survey> {
    let project = migration.project;
    ensure!(
        !matches!(journal.phase, Phase::Migrated | Phase::Undoing),
        "{project} is already migrated; to return to Docker, run \"ctl migrate --undo {project}\""
    );

    let facts = gather(migration, journal).await?;
    let newest = newest_container(&facts, project)?;
    let (mut loaded, deploy_command) =
        origin(&facts, newest, project).load(&migration.args.files)?;

    let mut plan = Plan::new(&facts, &mut loaded.stack.spec);
    let dir = newest.compose_label("project.working_dir");
    let containers = facts.own.iter().map(Container::name);
    let objects = containers.chain(plan.copies.keys().map(String::as_str)).collect();
    let jobs = autostart::find(Path::new("/"), &autostart::Project { name: project, dir, objects });
    plan.risks.extend(jobs);
    plan.risks
        .extend(secrets_configs::changed(&migration.docker, &facts, &loaded.stack.spec).await);
    check_host(migration, &facts, &mut plan).await?;

    match migration.stack_state().await? {
        StackState::Absent => dry_run_deploy(migration, &loaded, &mut plan).await?,
        // The stack is left over from the interrupted run.
        StackState::Closed if journal.is_interrupted() => {}
        _ => plan.errors.push(format!(
            "Shoal already has a stack {project}; remove it with \"ctl stack rm {project}\""
        )),
    }

    let files: Vec<&str> = loaded.source.sources.iter().map(|file| file.path.as_str()).collect();
    let printed = output::line(format!("Project {project} ({})", files.join(", ")));
    // A broken pipe must not look like a successful migration.
    printed.and_then(|()| plan.print()).ok().context("cannot print the plan")?;
    Ok(Survey { plan, loaded, deploy_command })
}

/// Returns the container that has the options of the last `docker compose up`.
fn newest_container<'a>(facts: &'a Facts, project: &str) -> anyhow::Result<&'a Container> {
    // Without its image, a container's labels cannot be verified.
    let verified =
        facts.own.iter().filter(|container| facts.images.contains_key(container.image_id()));
    if let Some(newest) = verified.max_by_key(|container| text(&container.0["Created"])) {
        return Ok(newest);
    }

    ensure!(
        facts.own.is_empty(),
        "Docker no longer has the images of {project}; run \"docker compose up -d\""
    );
    bail!(
        "Docker has no Compose project {project}; run \"ctl migrate\" to list the projects, or see \
         the guide \"Migrate from Docker Swarm\" for a Swarm stack"
    )
}

/// Reads from the labels of `newest` how the project was started.
fn origin<'a>(facts: &'a Facts, newest: &Container, project: &'a str) -> ComposeOrigin<'a> {
    let dir = newest.compose_label("project.working_dir");
    let paths = |label: &str| -> Vec<PathBuf> {
        let listed = newest.compose_label(label).split(',').filter(|path| !path.is_empty());
        listed.map(|path| Path::new(dir).join(path)).collect()
    };
    let running = facts.own.iter().filter(|container| facts.should_run(container));

    ComposeOrigin {
        name: project,
        dir: dir.into(),
        files: paths("project.config_files"),
        env_files: paths("project.environment_file"),
        services: running.map(Container::service).collect(),
    }
}

async fn gather(migration: &mut Migration<'_>, journal: &Journal) -> anyhow::Result<Facts> {
    let Migration { docker, client, project, .. } = migration;
    let all = docker.containers(None).await?.into_iter();
    let (own, others) = all.partition(|container| container.project() == Some(*project));
    let ingress = client.ingress.get_ingress(GetIngressRequest {}).await?.into_inner();

    let mut facts = Facts {
        own,
        others,
        info: docker.get("/info").await?,
        volumes: docker.get("/volumes").await?["Volumes"].take(),
        networks: docker.get("/networks").await?,
        shoal_volumes: volumes::list(client).await?,
        shoal_networks: client.list(ListNetworksRequest::default()).await?,
        ingress_ports: ingress.settings.unwrap_or_default().ports(),
        records: records::list(client).await?,
        node_id: migration.info.node_id.clone(),
        may_overwrite: migration.args.overwrite,
        interrupted: journal.is_interrupted().then(|| journal.clone()),
        ..Facts::default()
    };

    for container in &facts.own {
        let id = container.id();
        let image = container.image_id();
        let found = docker.find(&format!("/images/{image}/json")).await?;
        facts.images.extend(found.map(|found| (image.to_owned(), found)));
        // The comparison can fail on a file that the container has just deleted.
        let changes = docker.get(&format!("/containers/{id}/changes")).await.ok();
        facts.changes.extend(changes.map(|changes| (id.to_owned(), changes)));
    }
    Ok(facts)
}

/// Adds to `plan` the volume sizes, and the problems of this host: a missing volume, too little
/// disk space for the copies, or a Docker that remaps users.
async fn check_host(
    migration: &mut Migration<'_>,
    facts: &Facts,
    plan: &mut Plan,
) -> anyhow::Result<()> {
    for (name, copy) in &plan.copies {
        plan.sizes.insert(name.clone(), disk_usage(&copy.source));
        if !Path::new(&copy.source).is_dir() {
            plan.errors
                .push(format!("volume {name} is not on this host: {} is missing", copy.source));
        }
    }

    let mut needed: u64 = plan.sizes.values().sum();
    for (id, image) in &facts.images {
        if images::id_of(&mut migration.client, id).await.is_none() {
            // The archive is stored while it is unpacked.
            needed += 2 * image["Size"].as_u64().unwrap_or_default();
        }
    }

    let dir = migration.info.data_dir.as_str();
    let disk = rustix::fs::statvfs(dir).with_context(|| format!("cannot read {dir}"))?;
    let replaced = facts.shoal_volumes.iter().filter(|volume| plan.replaced.contains(&volume.name));
    let free = disk.f_bavail * disk.f_frsize
        + replaced.map(|volume| disk_usage(&volume.mountpoint)).sum::<u64>();
    if needed > free {
        let (needed, free) = (ByteSize(needed), ByteSize(free));
        plan.risks.push(format!("the copies need about {needed}, but {dir} has only {free} free"));
    }

    let mut options = items(&facts.info["SecurityOptions"]).map(text);
    if options.any(|option| matches!(option, "name=userns" | "name=rootless")) {
        plan.errors.push(
            "Docker runs rootless or with userns-remap, so its files have other owners on the host; \
             follow the guide \"Import images and volumes from Docker\""
                .to_owned(),
        );
    }
    Ok(())
}

/// Returns the bytes that `dir` occupies. Hard links share the size of their file.
fn disk_usage(dir: &str) -> u64 {
    let mut bytes = 0_u64;
    volumes::walk(Path::new(dir), |_, found| {
        let links = if found.is_dir() { 1 } else { found.nlink().max(1) };
        bytes += found.blocks() * 512 / links;
    });
    bytes
}

/// Returns the consent for a migration's deploy, which starts the services on copied data.
pub(super) fn deploy_consent() -> Consent {
    Consent::default().with(ConsequenceKind::OtherData)
}

/// Adds to `plan` the errors, warnings and unschedulable tasks from a dry run of the deploy.
async fn dry_run_deploy(
    migration: &mut Migration<'_>,
    loaded: &LoadedStack,
    plan: &mut Plan,
) -> anyhow::Result<()> {
    let mut stack = loaded.stack.clone();
    declare_pending_objects(&mut stack.spec, plan);

    let client = &mut migration.client.accepting(deploy_consent());
    let state = DeployState::fetch(client.clone(), migration.project.to_owned()).await?;
    let options = deploy_options(&migration.info);

    match shoal_deploy::plan(client, &loaded.source, &mut stack, &state, options, &output::note)
        .await
    {
        Ok(found) => {
            plan.check_copied_paths(&loaded.stack.paths, &stack.spec);
            plan.warnings.extend(found.warnings);
            // The deploy would be refused only after the containers have stopped.
            let refused = found.consequences.iter().map(|consequence| &consequence.description);
            plan.errors.extend(refused.map(|description| format!("the deploy {description}")));

            let stuck = found.tasks.iter().filter(|tasks| tasks.unschedulable > 0);
            plan.risks.extend(stuck.map(|tasks| {
                format!("{} cannot be scheduled: {}", tasks.service, tasks.unschedulable_reason)
            }));
        }
        Err(error) => plan.errors.push(match deploy_error(error).downcast::<tonic::Status>() {
            Ok(status) => status.message().to_owned(),
            Err(error) => format!("{error:#}"),
        }),
    }
    Ok(())
}

/// Treats the external networks and volumes that exist only after the copy as the stack's own.
fn declare_pending_objects(stack: &mut StackSpec, plan: &Plan) {
    for network in &mut stack.networks {
        let name = network.spec.as_ref().map(|spec| &spec.name);
        if let Some(spec) = plan.networks.iter().find(|spec| Some(&spec.name) == name) {
            network.external = false;
            network.spec = Some(spec.clone());
        }
    }

    let is_pending = |name: &String| {
        plan.copies.contains_key(name) || plan.attached.iter().any(|volume| volume.name == *name)
    };
    stack.volumes.retain(|volume| !volume.external || !is_pending(&volume.name));

    let containers = stack
        .services
        .iter_mut()
        .filter_map(|service| service.spec.as_mut()?.task.as_mut()?.container.as_mut());
    for mount in containers.flat_map(|container| &mut container.mounts) {
        mount.external &= !is_pending(&mount.source);
    }
}

pub(super) fn deploy_options(info: &GetInfoResponse) -> DeployOptions {
    DeployOptions {
        cutover: Some(StackCutover { node_id: info.node_id.clone() }),
        resolve: ResolvePolicy::Never,
        rollout: Some(RolloutOptions {
            monitor: Some(proto_duration(MONITOR_PERIOD)),
            ..Default::default()
        }),
        secrets: SecretChoice::default(),
        prune: false,
        relocate_paths: false,
        remove_mirrors: false,
        keep_stopped: false,
        kept: Default::default(),
        files: FileChoices::default(),
        // Under Compose, the replicas of a service share its named volumes.
        volume_replicas: VolumeReplicas::Shared,
        send_credentials: false,
        is_upload: false,
        reveal: false,
        expected_revision: Some(0),
    }
}
