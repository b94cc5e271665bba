//! Describes a promotion to the user who approves it.

use shoal_proto::v1::{DeployStackRequest, GitCommit, GitRelease, StackPlan};

use super::followed;
use crate::store::{GitSource, Store};

/// The key of `SourceBuild.parts` that a build with secrets has.
const SECRETS_PART: &str = "secrets";

/// Returns the release of another stack that `source` is to deploy.
fn promotion(source: &GitSource) -> Option<&GitRelease> {
    source.environment.promoted.as_ref().filter(|release| release.stack != source.status.stack)
}

/// Adds the commits of a follower's promotion to `plan`, and how the two environments differ.
pub fn describe(store: &Store, source: &GitSource, plan: &mut StackPlan) {
    let Some((follow, release)) = source.status.follow.as_ref().zip(promotion(source)) else {
        return;
    };
    let (own, other) = (&source.status.stack, &release.stack);

    for commit in &follow.commits {
        let GitCommit { subject, author, .. } = commit;
        let id = commit.short_id();
        plan.notes.push(format!("promotes commit {id} from {other}: {subject} ({author})"));
    }
    plan.warnings.extend(release.warnings.iter().cloned());
    let is_built = |service: &String| release.builds.iter().any(|build| build.service == *service);
    for service in follow.rebuild.iter().filter(|service| !is_built(service)) {
        plan.warnings.push(format!(
            "the services to rebuild (--rebuild) include {service}, which {other} does not build"
        ));
    }

    let Some(upstream) = followed(store, follow) else { return };
    let (theirs, ours) = (&upstream.secrets, &source.secrets);
    for name in theirs.variables.keys().filter(|name| !ours.variables.contains_key(*name)) {
        plan.warnings.push(format!(
            "variable {name} is stored only for {other}; set it for this stack too (\"ctl stack \
             source update {own} --var {name}\")"
        ));
    }
    for path in theirs.files.keys().filter(|path| !ours.files.contains_key(*path)) {
        plan.warnings.push(format!("secret file {path} is stored only for {other}"));
    }
}

/// Adds to `plan` which of the built images in `request` are the tested ones.
pub(in crate::git_source) fn describe_builds(
    source: &GitSource,
    request: &DeployStackRequest,
    plan: &mut StackPlan,
) {
    let Some(release) = promotion(source) else { return };
    let other = &release.stack;
    let builds = request.source.iter().flat_map(|submitted| &submitted.builds);

    for build in builds.filter(|build| !build.digest.is_empty()) {
        let (service, digest) = (&build.service, &build.digest);
        let Some(tested) = release.builds.iter().find(|tested| tested.digest == *digest) else {
            plan.warnings.push(format!(
                "service {service} is rebuilt, so it does not run the image that {other} has tested"
            ));
            continue;
        };

        plan.notes.push(format!("service {service} runs the image of {other}, {digest}"));
        if tested.parts.contains_key(SECRETS_PART) {
            plan.warnings
                .push(format!("the image of service {service} was built with secrets of {other}"));
        }
    }
}

/// Describes what makes a promotion need approval, even if its source requires none.
pub(in crate::git_source) fn consequences(store: &Store, source: &GitSource) -> Vec<String> {
    let mut found = Vec::from_iter(older_commit(store, source));
    // A follower that already runs the release is only being configured.
    let running = source.environment.tested.as_ref().map(|own| &own.commit);
    if let Some(release) = promotion(source).filter(|release| Some(&release.commit) != running) {
        let describe = |name| format!("promotes a commit with which service {name} is failing");
        found.extend(release.already_failing.iter().map(describe));
    }
    found
}

/// Describes a promotion that would take the stack back to a commit that it has already left behind.
fn older_commit(store: &Store, source: &GitSource) -> Option<String> {
    let release = promotion(source)?;
    let commit = release.commit.as_ref()?;
    let current = source.environment.tested.as_ref()?;
    let running = current.commit.as_ref().filter(|running| running.id != commit.id)?;

    let stack = store.stack_by_name(&source.status.stack)?;
    let mut earlier = store
        .stack_revisions(stack.id)
        .filter(|revision| revision.id.number < current.revision)
        .filter_map(|revision| revision.source.as_ref()?.commit.as_ref());
    earlier.any(|earlier| earlier.id == commit.id).then(|| {
        format!("goes back from commit {} to the older {}", running.short_id(), commit.short_id())
    })
}

/// Returns a sentence about the followers that run the commit which a rollback of `source` undoes.
pub(in crate::git_source) fn rollback_note(store: &Store, source: &GitSource) -> Option<String> {
    let undone = source.environment.tested.as_ref()?.commit.as_ref()?;
    let id = source.id.to_string();
    let followers = store.git_sources().filter(|other| {
        other.status.follow.as_ref().is_some_and(|follow| follow.source_id == id)
            && other.status.deployed.as_ref().is_some_and(|commit| commit.id == undone.id)
    });

    let names = Vec::from_iter(followers.map(|follower| follower.status.stack.as_str()));
    (!names.is_empty())
        .then(|| format!("commit {} still runs in {}", undone.short_id(), names.join(" and ")))
}
