//! Moves the backup policy of a project path to the volume or host path that holds its data.

use std::collections::BTreeSet;

use shoal_compose::{Errors, ProjectPath, Stack};
use shoal_proto::v1::{SourceMount, StackVolume};

use super::service_of;
use crate::stored_source::below;

/// Updates the stack's policies after its project paths were delivered as `delivered`. A copy needs
/// no policy, because it is part of the cluster state.
pub(super) fn move_policies(stack: &mut Stack, delivered: &[SourceMount], errors: &mut Errors) {
    let holder_of = |path: &ProjectPath| {
        let service = &service_of(&stack.spec, path)?.name;
        let record = delivered
            .iter()
            .find(|record| record.service == *service && record.target == path.target)?;
        [&record.volume, &record.host_path].into_iter().find(|name| !name.is_empty())
    };
    let holders: Vec<_> =
        stack.paths.iter().filter_map(|path| Some((path, holder_of(path)?))).collect();

    let is_project_path =
        |entry: &StackVolume| stack.paths.iter().any(|path| path.path == entry.name);
    let (entries, mut volumes): (Vec<_>, Vec<_>) =
        std::mem::take(&mut stack.spec.volumes).into_iter().partition(is_project_path);

    for entry in entries {
        let mut seen = BTreeSet::new();
        for &(path, holder) in &holders {
            if path.path != entry.name || !seen.insert(holder) {
                continue;
            }

            let mut sharing = holders.iter().filter(|(_, other)| *other == holder);
            if let Some((other, _)) =
                sharing.find(|(other, _)| below(&path.path, &other.path).is_none())
            {
                errors.push(path.diagnostic(format!(
                    "x-shoal-backup would also apply to {}, which is stored in the same volume; \
                     set it on the outer directory, or use a named volume",
                    other.path
                )));
            }

            match volumes.iter_mut().find(|volume| volume.name == *holder) {
                Some(volume) => volume.backup.clone_from(&entry.backup),
                None => volumes.push(StackVolume {
                    key: holder.clone(),
                    name: holder.clone(),
                    ..entry.clone()
                }),
            }
        }
    }
    stack.spec.volumes = volumes;
}
