//! Checks changes to a source's fetch limit and build nodes.

use std::ops::RangeInclusive;

use shoal_proto::v1::GitSourceSpec;

use super::{Caller, SourceError};
use crate::access::Denied;
use crate::rules::placement::Constraint;

const FETCH_LIMITS: RangeInclusive<u64> = (1 << 20)..=(64 << 30);
const MAX_CONSTRAINTS: usize = 16;
const MAX_CONSTRAINT_BYTES: usize = 1024;

/// Completes `new` with the settings that it leaves unset, and checks the others.
pub(super) fn apply(
    old: &GitSourceSpec,
    new: &mut GitSourceSpec,
    caller: Caller<'_>,
) -> Result<(), SourceError> {
    let limit = new.fetch_limit_bytes.or(old.fetch_limit_bytes);
    new.fetch_limit_bytes = limit.filter(|bytes| *bytes > 0);
    let nodes = new.build_nodes.take().or_else(|| old.build_nodes.clone());
    new.build_nodes = nodes.filter(|nodes| !nodes.constraints.is_empty());

    if caller.access.is_some() && new.fetch_limit() != old.fetch_limit() {
        let subject = "changing the fetch limit of a Git source".to_owned();
        return Err(Denied::Admin { subject }.into());
    }
    if !FETCH_LIMITS.contains(&new.fetch_limit()) {
        return Err(SourceError::Invalid {
            field: "fetch limit".to_owned(),
            expected: "1m to 64g",
        });
    }
    check_constraints(new.build_constraints())
}

fn check_constraints(texts: &[String]) -> Result<(), SourceError> {
    let invalid = |expected| SourceError::Invalid { field: "build constraints".into(), expected };
    let fits =
        |text: &String| text.len() <= MAX_CONSTRAINT_BYTES && !text.contains(char::is_control);
    if texts.len() > MAX_CONSTRAINTS || !texts.iter().all(fits) {
        return Err(invalid("at most 16, each one line of at most 1 KiB"));
    }

    // A build node sees the code and the build secrets, and decides what the tasks run.
    let mut can_volunteer = !texts.is_empty();
    for text in texts {
        can_volunteer &= text.parse::<Constraint>()?.is_self_reported();
    }
    if can_volunteer {
        return Err(invalid(
            "one on node.labels, node.role or node.id, because a node can forge its other \
             attributes; add a label to a node (\"ctl node update --label-add\")",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{Access, GitBuildNodes};

    use super::*;

    fn spec(gibibytes: Option<u64>, constraints: Option<&str>) -> GitSourceSpec {
        let split = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        GitSourceSpec {
            fetch_limit_bytes: gibibytes.map(|count| count << 30),
            build_nodes: constraints.map(|text| GitBuildNodes { constraints: split(text) }),
            ..GitSourceSpec::default()
        }
    }

    #[test]
    fn settings_are_kept_reset_or_refused() {
        let (old, access) = (spec(Some(2), Some("node.role==worker")), Access::default());
        let change = |mut new: GitSourceSpec, is_admin: bool| {
            let caller = Caller { name: "ann", access: (!is_admin).then_some(&access) };
            apply(&old, &mut new, caller).ok().map(|()| new)
        };

        assert_eq!(change(spec(None, None), false), Some(old.clone()));
        assert_eq!(change(spec(Some(0), Some("")), true), Some(spec(None, None)));
        for (limit, constraints, is_admin, is_accepted) in [
            (Some(4), None, true, true),
            (Some(4), None, false, false),
            (Some(65), None, true, false),
            (None, Some("node.labels.a==1 node.platform.arch==arm64"), false, true),
            (None, Some("engine.labels.a==1"), true, false),
            (None, Some("builder"), true, false),
        ] {
            let changed = change(spec(limit, constraints), is_admin);
            assert_eq!(changed.is_some(), is_accepted, "{limit:?} {constraints:?}");
        }
    }
}
