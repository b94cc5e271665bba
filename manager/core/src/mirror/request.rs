//! Accepts an operator's request to compare a mirror's copies, or to repair its filesystem.

use std::time::SystemTime;

use shoal_proto::v1::{NodeState, VolumeState};

use crate::clock_random::Context;
use crate::mirror;
use crate::rules::lookup;
use crate::store::{Changes, Store, Volume};
use crate::volume::{VerifyRefusal, VolumeError};

/// Requests a verification of the volume that `text` names, and returns its record.
///
/// # Errors
///
/// Returns an error if the volume is unknown, or its copies cannot be compared.
pub fn verify(
    store: &Store,
    text: &str,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Volume, VolumeError> {
    let mut volume = (**lookup::volume(store, text)?).clone();
    check_verification(store, &volume)
        .map_err(|reason| VolumeError::Unverifiable { name: volume.name.clone(), reason })?;

    mirror::request_verification(&mut volume);
    changes.update(context, volume.clone());
    Ok(volume)
}

/// Requests a repair of the filesystem of the volume that `text` names, and returns its record. A
/// protected volume is verified too, because a bad copy is a possible cause of the damage.
///
/// # Errors
///
/// Returns an error if the volume is unknown or busy, or its primary cannot do the repair.
pub fn repair_filesystem(
    store: &Store,
    text: &str,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Volume, VolumeError> {
    let mut volume = (**lookup::volume(store, text)?).clone();
    check_repair(store, &volume, context.now)
        .map_err(|reason| VolumeError::Unrepairable { name: volume.name.clone(), reason })?;
    volume.check_idle(store)?;

    mirror::request_filesystem_repair(&mut volume, context.now);
    if mirror::is_protected(store, &volume) && check_verification(store, &volume).is_ok() {
        mirror::request_verification(&mut volume);
    }
    changes.update(context, volume.clone());
    Ok(volume)
}

fn check_verification(store: &Store, volume: &Volume) -> Result<(), VerifyRefusal> {
    check_mirror(volume)?;

    // The request also ends the ban on resyncs, which would apply to the next standby.
    let is_unreadable = volume.mirror.as_ref().is_some_and(|mirror| mirror.primary_unreadable);
    match volume.standby().and_then(|id| store.node(id)) {
        Some(_) => Ok(()),
        None if is_unreadable => Ok(()),
        None => Err(VerifyRefusal::NoStandby),
    }
}

fn check_repair(store: &Store, volume: &Volume, now: SystemTime) -> Result<(), VerifyRefusal> {
    check_mirror(volume)?;
    if mirror::may_have_better_standby(store, volume, now) {
        return Err(VerifyRefusal::StandbyMayBeIntact);
    }

    match volume.node.and_then(|id| store.node(id)) {
        Some(primary) if primary.status.state() == NodeState::Ready => Ok(()),
        _ => Err(VerifyRefusal::PrimaryDown(volume.node_name.clone())),
    }
}

/// Checks that the volume has a mirror that is in use.
fn check_mirror(volume: &Volume) -> Result<(), VerifyRefusal> {
    let mirror = volume.mirror.as_ref().ok_or(VerifyRefusal::NoMirror)?;
    if volume.state != VolumeState::Ready {
        return Err(VerifyRefusal::NotInUse);
    }
    if mirror.restored {
        return Err(VerifyRefusal::Restored);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::VerifyRefusal::{NoMirror, NoStandby, NotInUse, PrimaryDown, Restored};
    use super::*;
    use crate::mirror::fixture::{Edit, MirrorFixture, PRIMARY, STANDBY};

    fn request(edit: Edit, is_repair: bool) -> Result<Volume, VolumeError> {
        let action = if is_repair { repair_filesystem } else { verify };
        let mut cluster = MirrorFixture::new(edit).cluster();
        cluster.commit(|store, context, changes| action(store, "data", context, changes))?;
        Ok((**cluster.store.volume_by_name("data").unwrap()).clone())
    }

    fn refusal(edit: Edit, is_repair: bool) -> Option<VerifyRefusal> {
        match request(edit, is_repair).err()? {
            VolumeError::Unverifiable { reason, .. } | VolumeError::Unrepairable { reason, .. } => {
                Some(reason)
            }
            other => panic!("{other}"),
        }
    }

    #[test]
    fn both_requests_need_a_mirror_that_is_in_use() {
        let cases: [(VerifyRefusal, Edit); 3] = [
            (NoMirror, |fixture| fixture.volume.mirror = None),
            (NotInUse, |fixture| fixture.volume.state = VolumeState::Removed),
            (Restored, |fixture| fixture.mirror().restored = true),
        ];
        for (expected, edit) in cases {
            assert_eq!(refusal(edit, false), Some(expected.clone()));
            assert_eq!(refusal(edit, true), Some(expected));
        }
    }

    #[test]
    fn only_a_verification_needs_the_standby() {
        let cases: [(VerifyRefusal, Edit); 2] = [
            (NoStandby, |fixture| fixture.mirror().standby = None),
            (NoStandby, |fixture| fixture.remove_node(STANDBY)),
        ];
        for (expected, edit) in cases {
            assert_eq!(refusal(edit, false), Some(expected));

            let mirror = request(edit, true).unwrap().mirror.unwrap();
            assert!(mirror.filesystem_repair != 0 && !mirror.verification.unwrap().requested);
        }
    }

    #[test]
    fn repair_is_not_left_for_a_primary_that_is_down() {
        let refused = refusal(|fixture| fixture.stop_node(PRIMARY), true);
        assert_eq!(refused, Some(PrimaryDown("node-1".into())));
    }

    #[test]
    fn repair_waits_until_the_primary_is_known_to_have_the_better_copy() {
        let cases: [Edit; 2] =
            [|fixture| fixture.differ(None), |fixture| fixture.verification().compared_at = None];
        for edit in cases {
            assert_eq!(refusal(edit, true), Some(VerifyRefusal::StandbyMayBeIntact));
        }
    }

    #[test]
    fn protected_volume_is_verified_after_either_request() {
        for is_repair in [false, true] {
            let mirror = request(|_| {}, is_repair).unwrap().mirror.unwrap();
            assert_eq!(mirror.filesystem_repair != 0, is_repair);
            assert!(mirror.verification.unwrap().requested);
        }
    }

    #[test]
    fn only_a_verification_allows_resyncs_from_an_unreadable_primary() {
        let edit: Edit = |fixture| {
            fixture.mirror().primary_unreadable = true;
            fixture.mirror().standby = None;
        };
        for is_repair in [false, true] {
            let mirror = request(edit, is_repair).unwrap().mirror.unwrap();
            assert_eq!(mirror.primary_unreadable, is_repair);
        }
    }
}
