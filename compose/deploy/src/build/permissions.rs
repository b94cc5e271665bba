//! Asks the managers, before a deployer builds anything, whether they would refuse the deploy.

use shoal_compose::Stack;
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{
    BuildDone, BuildSpec, ErrorReason, GitSyncPreview, PlanStackRequest, UserRole, WhoAmIRequest,
};
use shoal_rpc::client::Client;

use super::{BuildPolicy, pin, plan};
use crate::{DeployError, DeployOptions, DeployState, ProjectSource, submit};

/// The digest of an image that is not built yet.
const UNKNOWN_DIGEST: &str =
    "sha256:0000000000000000000000000000000000000000000000000000000000000000";

/// Checks that the user may build the images of `stack` and deploy it. Changes nothing.
///
/// # Errors
/// Fails if the user lacks a permission, with all missing grants, or the stack is deployed from Git.
/// Other errors are left to the deploy, because they may be due to the images that it has yet to build.
pub async fn check_permissions(
    client: &mut Client,
    source: &impl ProjectSource,
    stack: &Stack,
    policy: BuildPolicy,
    options: &DeployOptions,
) -> Result<(), DeployError> {
    if policy == BuildPolicy::Never || stack.builds.is_empty() {
        return Ok(());
    }

    let is_final =
        |reason| matches!(reason, ErrorReason::PermissionRequired | ErrorReason::GitManaged);
    match ask(client, source, stack.clone(), policy, options).await {
        Err(DeployError::Rpc(status)) if is_final(status.reason()) => Err(status.into()),
        _ => Ok(()),
    }
}

async fn ask(
    client: &mut Client,
    source: &impl ProjectSource,
    mut stack: Stack,
    policy: BuildPolicy,
    options: &DeployOptions,
) -> Result<(), DeployError> {
    let user = client.tokens.who_am_i(WhoAmIRequest {}).await?.into_inner();
    if user.access.unwrap_or_default().role() == UserRole::Admin {
        return Ok(());
    }

    let state = DeployState::fetch(client.clone(), stack.spec.name.clone()).await?;
    let jobs = plan(client, source, &stack, policy).await?;
    let builds = Vec::from_iter(jobs.into_iter().map(|job| without_inputs(job.spec)));
    let tags = Vec::from_iter(builds.iter().filter_map(|build| build.tags.first().cloned()));
    let results = Vec::from_iter(tags.iter().map(|tag| expected_result(&state, tag)));
    pin(&mut stack, &tags, &results);

    let deploy = Some(submit::request(client, source, &mut stack, &state, options).await?);
    let preview = Some(GitSyncPreview { builds, ..GitSyncPreview::default() });
    client.stacks.plan_stack(PlanStackRequest { deploy, reveal: false, preview }).await?;
    Ok(())
}

/// Removes the files, arguments and secrets of a build, none of which needs a grant.
fn without_inputs(mut build: BuildSpec) -> BuildSpec {
    build.args.clear();
    build.secrets.clear();
    build.registry_auths.clear();
    BuildSpec { dockerfile: None, ignore: None, ..build }
}

/// Assumes that the build of `tag` results in the deployed image. A service that stays unchanged needs
/// no grants, so another digest could cause a refusal that the deploy itself would not get.
fn expected_result(state: &DeployState, tag: &str) -> BuildDone {
    let mut images = state.services.values().map(|service| &service.task().container().image);
    let deployed = images.find_map(|image| image.strip_prefix(tag)?.strip_prefix('@'));
    BuildDone { digest: deployed.unwrap_or(UNKNOWN_DIGEST).to_owned(), ..BuildDone::default() }
}
