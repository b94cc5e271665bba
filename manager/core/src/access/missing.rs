//! Lists all grants that a Git source lacks.
//!
//! The checks stop at the first denial. Repeating them with each denied grant added keeps the list
//! exact, whichever check asks for a grant.

use shoal_proto::v1::{BuildSpec, MissingGrant};

use super::{Denied, Grant, GrantKind, Policy};
use crate::store::{Changes, GitSource, Store};

/// Maximum number of grants in one list. Each costs another run of the checks.
const MAX_LISTED: usize = 128;
/// Maximum length in bytes of a listed grant, which a repository chooses.
const MAX_GRANT_LEN: usize = 512;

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
    let user = source.user();
    let mut access = source.access();
    let mut missing = Vec::new();

    while missing.len() < MAX_LISTED {
        let policy = Policy::new(store, &access).for_user(&user);
        let checked = policy.check_builds(builds);
        let (subject, grant) = match checked.and_then(|()| policy.authorize_changes(changes)) {
            Ok(()) => break,
            Err(Denied::Grant { subject, grant }) => (subject, grant),
            Err(other) => return Err(other),
        };

        // A value such as a path with "*" makes no valid grant.
        let text = grant.to_string();
        let is_valid = text.len() <= MAX_GRANT_LEN && text.parse::<Grant>().is_ok();
        if !is_valid || access.grants.contains(&text) {
            return Err(Denied::Grant { subject, grant });
        }
        access.grants.push(text.clone());
        missing.push(MissingGrant {
            grant: text,
            reason: subject.trim_end_matches(',').to_owned(),
            must_be_named: grant.kind == GrantKind::DockerSocket,
        });
    }
    Ok(missing)
}

impl Policy<'_> {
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
