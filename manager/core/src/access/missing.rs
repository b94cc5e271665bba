//! Lists all grants that a deployer or a Git source lacks.
//!
//! The checks stop at the first denial. Repeating them with each denied grant added keeps the list
//! exact, whichever check asks for a grant.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use shoal_proto::v1::{BuildSpec, MissingGrant};

use super::{Denied, Grant, GrantKind, Need, Policy};
use crate::store::{Change, Changes, GitSource, Key, Service, Store};

/// Maximum number of grants that a source lists. Each costs another run of the checks.
pub(super) const MAX_LISTED: usize = 128;
/// Maximum number of grants in one error, which travels in a header.
const MAX_IN_ERROR: usize = 32;
/// Maximum length in bytes of a listed grant, which a repository chooses.
const MAX_GRANT_LEN: usize = 512;
/// The paths of a node's run directory, which has the Docker socket and the agent's own.
const RUN_DIRS: [&str; 2] = ["/run/shoal", "/var/run/shoal"];

/// Returns the grants that `source` needs to run `builds` and to make `changes`.
///
/// # Errors
/// Returns the first denial that no grant overrides.
pub(crate) fn missing_grants(
    store: &Store,
    source: &GitSource,
    builds: &[BuildSpec],
    changes: &mut Changes,
) -> Result<Vec<MissingGrant>, Denied> {
    let (user, access) = (source.user(), source.access());
    let adopted = adopted_services(store, source, changes);

    let policy = Policy::new(store, &access).for_user(&user);
    let (needs, obstacle) = policy.collect_needs(MAX_LISTED, |policy| {
        policy.check_builds(builds)?;
        policy.check_adopted(&adopted)?;
        policy.check_change_set(changes)
    });
    obstacle.map_or_else(|| Ok(needs.into_iter().map(describe).collect()), Err)
}

fn describe(Need { subject, grant }: Need) -> MissingGrant {
    let exposes_socket = grant.kind == GrantKind::Bind && may_expose_socket(&grant.pattern);
    let warning = if exposes_socket { ", which can expose the Docker socket" } else { "" };
    MissingGrant {
        grant: grant.to_string(),
        reason: format!("{}{warning}", subject.trim_end_matches(',')),
        must_be_named: exposes_socket || grant.kind == GrantKind::DockerSocket,
    }
}

/// Returns the services that a stack's move to Git leaves unchanged. The move asks for their grants,
/// because the first commit that changes one of them would otherwise stop.
fn adopted_services<'a>(
    store: &'a Store,
    source: &GitSource,
    changes: &Changes,
) -> Vec<&'a Service> {
    let name = &source.status.stack;
    let deployed = store.latest_revision(name).and_then(|revision| revision.source.as_ref());
    let is_moving = deployed.is_some_and(|deployed| deployed.commit.is_none());
    let Some(stack) = store.stack_by_name(name).filter(|_| is_moving) else { return Vec::new() };

    let changed: BTreeSet<Key> = changes.as_slice().iter().filter_map(Change::changed).collect();
    let services = store.stack_services(stack.id).map(|service| &**service);
    services.filter(|service| !changed.contains(&Key::Service(service.id))).collect()
}

/// Returns whether a bind mount of `source` can reach the sockets of a node. A read-only mount does not
/// keep a task from connecting to them.
fn may_expose_socket(source: &str) -> bool {
    let source = Path::new(source);
    let overlaps = |dir: &str| Path::new(dir).starts_with(source) || source.starts_with(dir);

    // Only the node knows where ".." and the symlinks in /proc lead.
    let has_parent_dir = source.components().any(|part| part == Component::ParentDir);
    let is_in_proc = source.parent().is_some_and(|parent| parent.starts_with("/proc"));
    has_parent_dir || is_in_proc || RUN_DIRS.into_iter().any(overlaps)
}

impl Policy<'_> {
    /// Checks that the user may run `builds`, and then make `changes`.
    ///
    /// # Errors
    /// Returns all missing grants, or else the first missing permission.
    pub fn authorize_deploy(
        &self,
        builds: &[BuildSpec],
        changes: &mut Changes,
    ) -> Result<(), Denied> {
        self.list_needs(|policy| {
            policy.check_builds(builds)?;
            policy.check_change_set(changes)
        })
    }

    /// Runs `check`. If it asks for a grant, the error also has the others that it would ask for.
    pub(super) fn list_needs(
        &self,
        check: impl FnMut(Policy<'_>) -> Result<(), Denied>,
    ) -> Result<(), Denied> {
        let (needs, obstacle) = self.collect_needs(MAX_IN_ERROR, check);
        Denied::of_needs(needs).or(obstacle).map_or(Ok(()), Err)
    }

    /// Returns about `limit` of the grants that `check` asks for, and the denial that remains with them
    /// if no grant overrides it. Unless both are empty, the effects of `check` must be discarded.
    pub(super) fn collect_needs(
        &self,
        limit: usize,
        mut check: impl FnMut(Policy<'_>) -> Result<(), Denied>,
    ) -> (Vec<Need>, Option<Denied>) {
        let mut access = self.access.clone();
        let mut needs = Vec::new();
        while needs.len() < limit {
            let Err(denied) = check(Policy::new(self.store, &access).for_user(self.user)) else {
                break;
            };

            let found = denied.needs();
            let texts = Vec::from_iter(found.iter().map(|need| need.grant.to_string()));
            // A value such as a path with "*" makes no valid grant.
            let is_valid =
                |text: &String| text.len() <= MAX_GRANT_LEN && text.parse::<Grant>().is_ok();
            let would_help = |text: &String| is_valid(text) && !access.grants.contains(text);
            if texts.is_empty() || !texts.iter().all(would_help) {
                return (needs, Some(denied));
            }
            access.grants.extend(texts);
            needs.extend(found);
        }
        (needs, None)
    }

    /// Checks the grants of `services`. What no grant allows is no obstacle while they stay unchanged.
    fn check_adopted(&self, services: &[&Service]) -> Result<(), Denied> {
        for service in services {
            if let Err(denied @ (Denied::Grant { .. } | Denied::Grants(_))) =
                self.check_service(service)
            {
                return Err(denied.within("service", &service.spec.name));
            }
        }
        Ok(())
    }

    /// Checks `builds` as the calls that start them would be checked.
    fn check_builds(&self, builds: &[BuildSpec]) -> Result<(), Denied> {
        for build in builds {
            let tag = build.tags.first().map_or("", String::as_str);
            let checked = self.confine_build(&mut build.clone());
            checked.map_err(|denied| denied.within("the build of", tag))?;
        }
        self.creator().map_or(Ok(()), |creator| creator.check_builds(builds))
    }
}
