//! Turns a deploy request into changes. Deploys and their plans share this path.

use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{ConsequenceKind, DeployStackRequest, GitSourceSpec, StackSpec};
use shoal_proto::{Advice, stable_hash};

use super::cutover::{self, CutoverError};
use super::{
    DeployError, DeploySummary, WriterOptions, apply_mirrors, check_writers_with_remedies,
    deploy_stack, isolate_clone, keep_followed_images, keep_rotated_secrets, keep_stopped,
    known_warnings,
};
use crate::clock_random::Context;
use crate::image::registry_auth;
use crate::ingress::access::bypass;
use crate::store::{Changes, Store};

/// Prefix of [`StackSpec::source`] in the deploys of a Git source.
pub(crate) const GIT_SOURCE_PREFIX: &str = "git-";

/// The reason why a deploy request is refused.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request has no spec.
    #[error("spec is required")]
    MissingSpec,
    /// The spec is invalid, or conflicts with existing objects.
    #[error(transparent)]
    Deploy(#[from] DeployError),
    /// The request would open or close an existing stack.
    #[error(transparent)]
    Cutover(#[from] CutoverError),
}

/// Adds everything that `request` deploys to `changes`. The caller checks the request's expected
/// revision, and records the new revision with [`crate::stack::commit`].
///
/// # Errors
/// Fails if the request is invalid or conflicts with existing objects.
pub fn decide_deploy(
    store: &Store,
    request: &DeployStackRequest,
    consent: Consent,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<DeploySummary, RequestError> {
    let spec = request.spec.as_ref().ok_or(RequestError::MissingSpec)?;
    let mut merged = merge_with_deployed(store, request, spec)?;
    let confined = confine_ports(store, &mut merged.spec, consent);
    merged.warnings.extend(confined.into_iter().map(Advice::from));
    let mut summary = deploy_stack(store, merged.spec, request.prune, context, changes)?;

    if request.git_sync != 0 || request.keep_stopped {
        keep_stopped(store, &mut summary, changes);
    }
    cutover::apply(store, request.cutover.as_ref(), changes)?;

    let options = writer_options(request);
    let warnings =
        check_writers_with_remedies(store, options, &mut summary.remedies, context, changes)?;
    summary.warnings.splice(..0, warnings);
    known_warnings::remove(store, &spec.name, &mut summary, context);
    for warning in merged.warnings {
        summary.warnings.push(warning.into_text(&mut summary.remedies));
    }
    apply_mirrors(store, &mut summary, context, changes)?;
    summary.notes.extend(merged.notes);
    super::canary_notes::add(store, changes, &mut summary);

    for service in spec.services.iter().flat_map(|declared| &declared.spec) {
        let login = request.registry_auths.get(&service.name);
        registry_auth::set_for_service(store, &service.name, login, context, changes);
    }
    Ok(summary)
}

/// The spec to deploy, with messages about its differences from the requested spec.
struct MergedSpec {
    spec: StackSpec,
    warnings: Vec<Advice>,
    notes: Vec<String>,
}

/// Carries over what a deploy must not undo: clone overrides, image updates and rotated secrets.
fn merge_with_deployed(
    store: &Store,
    request: &DeployStackRequest,
    requested: &StackSpec,
) -> Result<MergedSpec, DeployError> {
    let mut spec = requested.clone();
    spec.clone_origin = None;

    // Rotated secrets are found by name, and a clone has its own names.
    let mut notes = isolate_clone(store, &mut spec);
    let warnings = keep_followed_images(store, request, &mut spec);
    notes.extend(keep_rotated_secrets(store, &mut spec, request.secrets())?);
    Ok(MergedSpec { spec, warnings, notes })
}

/// Keeps the ports of `spec` from bypassing its routes. Returns a warning for each port that it changes.
fn confine_ports(store: &Store, spec: &mut StackSpec, consent: Consent) -> Vec<String> {
    let stack = store.stack_by_name(&spec.name);
    let deployed = stack.into_iter().flat_map(|stack| store.stack_services(stack.id));
    let deployed = Vec::from_iter(deployed.map(|service| &**service));

    let mut specs = Vec::from_iter(spec.services.iter_mut().flat_map(|service| &mut service.spec));
    bypass::confine(&deployed, &mut specs, consent.covers(ConsequenceKind::BypassedRoute))
}

fn writer_options(request: &DeployStackRequest) -> WriterOptions {
    WriterOptions {
        replicas: request.volume_replicas(),
        relocate_paths: request.relocate_paths,
        is_rollback: false,
    }
}

/// Returns the [`StackSpec::source`] that identifies the compose files of a Git source.
pub(crate) fn git_source_id(settings: &GitSourceSpec) -> String {
    let files =
        [&*settings.url, &settings.directory, &settings.compose_files.join("\n")].join("\n");
    format!("{GIT_SOURCE_PREFIX}{:016x}", stable_hash(files))
}
