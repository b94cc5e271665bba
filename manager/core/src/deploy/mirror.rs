//! Validates `x-shoal-mirror`, and applies it to the volumes that already exist.
//!
//! A new record takes its size from the stack when a task claims it. Afterwards only a deploy
//! changes the size, so a volume keeps its mirror through a rollback or the removal of its stack.

#[cfg(test)]
mod tests;
mod users;

use shoal_proto::ByteSize;
use shoal_proto::v1::{RemedyKind, StackSpec, StackVolume, VolumeOperationKind};
use shoal_proto::volume::protection::{InvalidSize, mirror_size};

pub(super) use users::check_users;

use super::{DeployError, DeploySummary};
use crate::clock_random::Context;
use crate::rules::name::has_stack_prefix;
use crate::store::{Changes, Store, Volume};
use crate::{mirror, volume_operation};

/// The reason why a volume's `x-shoal-mirror` cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum MirrorProblem {
    #[error("invalid x-shoal-mirror: {0}")]
    Size(#[from] InvalidSize),
    #[error(
        "an external volume cannot have x-shoal-mirror; set it in the stack that owns the volume, \
         or replace \"external\" with \"name\""
    )]
    External,
    #[error(
        "stack {0} also declares it, and only one stack can set x-shoal-mirror; declare it \
         \"external: true\" in the stack that does not own it"
    )]
    Foreign(String),
    #[error(
        "the name of a mirrored volume cannot be a template; for a volume per replica, use \
         \"x-shoal-replicas: separate\""
    )]
    Template,
    #[error("x-shoal-mirror cannot be combined with {0}; remove one of them")]
    Conflict(&'static str),
    #[error(
        "a mirror cannot shrink; set x-shoal-mirror to at least {}m, or remove the mirror \
         first", bytes >> 20
    )]
    Shrink { bytes: u64 },
    #[error("global service {0} cannot use a mirrored volume; make it a replicated service")]
    Global(String),
    #[error(
        "it cannot fail over, because service {service} also needs {data}, which is on one \
         node only; {advice}"
    )]
    Tied { service: String, data: String, advice: &'static str },
    #[error("cannot change its mirror: {0}")]
    Operation(String),
}

impl MirrorProblem {
    fn of(self, name: &str) -> DeployError {
        DeployError::Mirror { name: name.to_owned(), problem: self }
    }
}

/// Validates the mirrors that a stack declares, and rounds their sizes.
pub(super) fn check_declarations(store: &Store, spec: &mut StackSpec) -> Result<(), DeployError> {
    for volume in spec.volumes.iter_mut().filter(|volume| volume.mirror_bytes > 0) {
        volume.mirror_bytes =
            checked_size(store, &spec.name, volume).map_err(|why| why.of(&volume.name))?;
    }
    Ok(())
}

fn checked_size(store: &Store, stack: &str, volume: &StackVolume) -> Result<u64, MirrorProblem> {
    if volume.external || volume.is_path() {
        Err(MirrorProblem::External)
    } else if let Some(owner) = other_owner(store, stack, &volume.name) {
        Err(MirrorProblem::Foreign(owner))
    } else if volume.name.contains("{{") {
        Err(MirrorProblem::Template)
    } else if volume.options.as_ref().is_some_and(|driver| !driver.options.is_empty())
        || store.copies(&volume.name).any(|(_, copy)| copy.external_storage)
    {
        Err(MirrorProblem::Conflict("driver_opts"))
    } else {
        Ok(mirror_size(volume.mirror_bytes)?)
    }
}

/// Returns another stack that declares the volume `name` as its own. A volume belongs to the stack
/// that it is named after, or else to the stack that already mirrors it.
fn other_owner(store: &Store, stack: &str, name: &str) -> Option<String> {
    let stack_id = store.stack_by_name(stack).map(|stack| stack.id);
    let has_claim = has_stack_prefix(name, stack)
        || store.declared_mirrors(name).any(|(_, id)| Some(id) == stack_id);
    let mut others = store.stacks().map(|other| &other.spec).filter(|other| other.name != stack);
    let owner = others.find(|other| {
        (!has_claim || has_stack_prefix(name, &other.name))
            && other.volumes.iter().any(|volume| volume.name == name && !volume.external)
    });
    owner.map(|owner| owner.name.clone())
}

/// Gives existing records the sizes that the stack in `changes` declares, and starts the necessary
/// conversions. The caller must have [`DeploySummary::removed_mirrors`] confirmed before it commits.
///
/// # Errors
/// Fails if a mirror would shrink, or if a conversion cannot start.
pub fn apply_mirrors(
    store: &Store,
    summary: &mut DeploySummary,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), DeployError> {
    let Some(stack) = changes.stack_mut().cloned() else { return Ok(()) };
    let owned_volumes = || stack.spec.volumes.iter().filter(|volume| !volume.external);

    let mut conversions = Vec::new();
    for old in store.volumes().filter(|old| !old.per_node && !old.storage.backup_only) {
        let declared = owned_volumes().filter(|volume| volume.name == old.source);
        let Some(declared_bytes) = declared.map(|volume| volume.mirror_bytes).max() else {
            continue;
        };
        let others = store.declared_mirrors(&old.source).filter(|(_, id)| *id != stack.id);
        let bytes = others.map(|(bytes, _)| bytes).fold(declared_bytes, u64::max);
        let has_no_mirror = old.mirror_bytes == 0 && old.mirror.is_none();
        let is_mirrored_by_others = bytes > 0;
        if declared_bytes == 0 && (is_mirrored_by_others || has_no_mirror) {
            continue;
        }
        check_change(old, bytes).map_err(|why| why.of(&old.name))?;

        let mut new = changes.take_volume(old.id).unwrap_or_else(|| (**old).clone());
        new.mirror_bytes = bytes;
        let is_converting = old
            .running_operation()
            .is_some_and(|operation| operation.kind() == VolumeOperationKind::Convert);
        if is_converting {
            summary.converted_volumes.push(new.name.clone());
        } else if volume_operation::needs_conversion(store, &new) {
            announce_conversion(&new, summary);
            let obstacle = mirror::obstacle(store).filter(|_| bytes > 0);
            summary.warnings.extend(obstacle.map(|why| format!("{new} is unprotected: {why}")));
            conversions.push(new);
            continue;
        } else if !old.is_unwritten() {
            announce_state(store, old, &new, summary);
        }
        if new != **old {
            changes.update(context, new);
        }
    }

    let mirrored = owned_volumes().filter(|volume| volume.mirror_bytes > 0);
    summary.warnings.extend(mirrored.filter_map(|volume| new_volume_warning(store, &volume.name)));
    // The reasons for a missing standby refer to the checks of the nodes.
    if owned_volumes().any(|volume| volume.mirror_bytes > 0) {
        RemedyKind::NodeChecks.of("").add_to(&mut summary.remedies);
    }

    if let Some(name) = conversions.first().map(|first| first.name.clone()) {
        volume_operation::start_conversion(store, conversions, context, changes)
            .map_err(|error| MirrorProblem::Operation(error.to_string()).of(&name))?;
    }
    Ok(())
}

/// Checks that the mirror of `old` can change to the size `bytes` now. A size of 0 removes it.
fn check_change(old: &Volume, bytes: u64) -> Result<(), MirrorProblem> {
    if bytes == old.mirror_bytes {
        return Ok(());
    }
    // An operation may be staging a copy on a device of the earlier size.
    if let Some(kind) = old.running_operation().map(|operation| operation.kind())
        && !matches!(kind, VolumeOperationKind::Backup | VolumeOperationKind::OfflineBackup)
    {
        let name = &old.name;
        return Err(MirrorProblem::Operation(format!(
            "its {kind} is in progress; wait, or cancel it (\"ctl volume cancel {name}\")"
        )));
    }

    let size = old.mirror.as_ref().map_or(0, |mirror| mirror.size_bytes);
    let shrinks = (1..size).contains(&bytes);
    match shrinks && !old.is_unwritten() {
        true => Err(MirrorProblem::Shrink { bytes: size }),
        false => Ok(()),
    }
}

fn announce_conversion(volume: &Volume, summary: &mut DeploySummary) {
    let is_removal = volume.mirror_bytes == 0;
    let action = match is_removal {
        true => format!("removing the mirror of {volume}"),
        false => format!("copying {volume} onto a mirror of {}", ByteSize(volume.mirror_bytes)),
    };
    summary.warnings.push(match Vec::from_iter(volume.services()).join(", ").as_str() {
        "" => action,
        users => format!("{action}; this stops {users} while the last changes are copied"),
    });
    summary.removed_mirrors.extend(is_removal.then(|| volume.name.clone()));
    summary.converted_volumes.push(volume.name.clone());
}

/// Reports the growth or the missing protection of a volume that is not converted.
fn announce_state(store: &Store, old: &Volume, new: &Volume, summary: &mut DeploySummary) {
    if new.mirror_bytes == 0 {
        summary.removed_mirrors.extend(new.mirror.as_ref().map(|_| new.name.clone()));
        return;
    }
    let grows = (1..new.mirror_bytes).contains(&old.mirror_bytes);
    if new.mirror.is_some() && grows {
        summary.notes.push(format!("growing {new} to {}", ByteSize(new.mirror_bytes)));
    }

    // The nodes have not yet reported whether a new size fits.
    let mirror_bytes = if new.mirror.is_some() {
        new.mirror_bytes.min(old.mirror_bytes)
    } else {
        new.mirror_bytes
    };
    let status = mirror::status(store, &Volume { mirror_bytes, ..new.clone() })
        .filter(|status| !status.message.is_empty());
    summary.warnings.extend(status.map(|status| format!("{new} is {status}")));
}

/// Warns if a volume that no task has used yet will start unprotected.
fn new_volume_warning(store: &Store, name: &str) -> Option<String> {
    let record = store.volume_by_name(name).filter(|record| !record.storage.backup_only);
    if record.is_some_and(|record| !record.is_unwritten()) {
        return None;
    }
    let has_data = store.copies(name).any(|(_, copy)| !copy.stale && copy.mirror.is_none());
    let advice = "it exists as a plain directory; deploy again to copy it onto a mirror";
    let reason = mirror::obstacle(store).or_else(|| has_data.then(|| advice.to_owned()))?;
    Some(format!("volume {name} is unprotected: {reason}"))
}

/// Gives the volumes of an earlier revision, `spec`, the mirrors that they have at present. Returns
/// a note for each difference.
pub(crate) fn keep_mirrors(
    store: &Store,
    spec: &mut StackSpec,
    current: &StackSpec,
) -> Vec<String> {
    let mut notes = Vec::new();
    for volume in spec.volumes.iter_mut().filter(|volume| !volume.external) {
        let name = &volume.name;
        let declared = current.volumes.iter().find(|other| other.name == *name && !other.external);
        let recorded = store.volume_by_name(name).map(|record| record.mirror_bytes);
        let bytes = declared.map(|volume| volume.mirror_bytes).or(recorded);
        let Some(bytes) = bytes.filter(|bytes| *bytes != volume.mirror_bytes) else { continue };

        volume.mirror_bytes = bytes;
        notes.push(match bytes {
            0 => format!("volume {name} stays without a mirror"),
            _ => format!("keeping the {} mirror of volume {name}", ByteSize(bytes)),
        });
    }
    notes
}
