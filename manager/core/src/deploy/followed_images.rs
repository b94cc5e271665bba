//! Reconciles deploys with the image updates of services that follow their tags.

use shoal_proto::spec::image_name::short_digest;
use shoal_proto::v1::{
    DependencyCondition, DeployStackRequest, ImageOrigin, ImageRejection, ImageUpdateMode,
    RemedyKind, ServiceSpec, StackSpec,
};
use shoal_proto::{Advice, advice};

use crate::rules::image_policy::{self, digest, is_local, tag};
use crate::store::Store;

/// Keeps the running image of each service in `spec` that follows a tag, if the request asks for it
/// or has resolved the tag to a rejected digest. Returns warnings for the user.
pub fn keep_followed_images(
    store: &Store,
    request: &DeployStackRequest,
    spec: &mut StackSpec,
) -> Vec<Advice> {
    let mut warnings = Vec::from_iter(policy_warnings(request, spec).into_iter().map(Advice::from));
    let Some(stack) = store.stack_by_name(&spec.name) else { return warnings };

    let services = spec.services.iter_mut().flat_map(|declared| &mut declared.spec);
    for new in services.filter(|new| new.image_update.is_some() && !is_local(new)) {
        let followed = tag(new);
        // A new or renamed service takes the image of another that follows the tag.
        let peers = store.stack_services(stack.id).filter(|old| {
            image_policy::of(old).is_some() && !is_local(&old.spec) && tag(&old.spec) == followed
        });
        let Some(old) = peers.max_by_key(|old| old.spec.name == new.name) else { continue };

        let is_rejected = image_policy::rejection(old, digest(new)).is_some_and(|rejection| {
            matches!(rejection.reason(), ImageRejection::Failed | ImageRejection::RolledBack)
        });
        if is_rejected {
            let (name, latest) = (&new.name, short_digest(digest(new)));
            warnings.push(advice!(
                "service {name} keeps its image, because the latest image of {followed} ({latest}) \
                 was rolled back; to use it anyway, run \"{retry}\"",
                retry = RemedyKind::RetryImage.of(name)
            ));
        }

        if is_rejected || request.keep_followed_images {
            set_image(new, old.image(), old.spec.task().image_origin());
        }
    }
    warnings
}

/// Replaces the image in `spec`.
pub(crate) fn set_image(spec: &mut ServiceSpec, image: &str, origin: ImageOrigin) {
    let task = spec.task.get_or_insert_default();
    task.set_image_origin(origin);
    image.clone_into(&mut task.container.get_or_insert_default().image);
}

/// Warns of policies that cannot work as the user expects.
fn policy_warnings(request: &DeployStackRequest, stack: &StackSpec) -> Vec<String> {
    let services = stack.services.iter().flat_map(|declared| &declared.spec);
    services.filter_map(|spec| policy_warning(request, stack, spec)).collect()
}

fn policy_warning(
    request: &DeployStackRequest,
    stack: &StackSpec,
    spec: &ServiceSpec,
) -> Option<String> {
    let policy = spec.image_update.as_ref()?;
    let name = &spec.name;
    let followed = tag(spec);

    if is_local(spec) {
        return Some(format!(
            "service {name} does not follow {followed}, because its image does not come from \
             a registry; push the image, or remove x-shoal-image-update"
        ));
    }
    if spec.task().image_origin() == ImageOrigin::Private
        && !request.registry_auths.contains_key(name)
    {
        return Some(format!(
            "the cluster needs registry credentials to check {followed} for service {name}; \
             unless it has them, give it a registry login (--with-registry-auth)"
        ));
    }

    let services = || stack.services.iter().flat_map(|declared| &declared.spec);
    let is_auto = policy.mode() == ImageUpdateMode::Auto;
    let lags_behind =
        |job: &ServiceSpec| job.image_update.as_ref().is_none_or(|own| is_auto && own != policy);
    let job = spec
        .depends_on
        .iter()
        .filter(|dependency| dependency.condition() == DependencyCondition::Completed)
        .filter_map(|dependency| services().find(|job| job.name == dependency.service))
        .find(|job| tag(job) == followed && lags_behind(job))?;
    Some(format!(
        "service {name} can get a new image of {followed} that {} has not run; give both the \
         same x-shoal-image-update",
        job.name
    ))
}
