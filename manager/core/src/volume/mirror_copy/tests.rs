//! Tests the adoption of copies that differ, are old or have stalled.

use shoal_proto::NodeId;

use super::*;
use crate::mirror::fixture::{Edit, MirrorFixture, PRIMARY, STANDBY};

/// Adopts the copy on the node `number`. Returns the warning and the stored record.
fn adopt_after(edit: Edit, number: u128) -> Result<(String, Volume), VolumeError> {
    let mut cluster = MirrorFixture::new(edit).cluster();
    let node = Arc::clone(cluster.store.node(NodeId::from_bits(number)).unwrap());
    let warning = check_adoption(&cluster.store, "data", &node).err();

    cluster.commit(|store, context, changes| {
        crate::volume::adopt(store, "data", &node, context, changes)
    })?;
    let volume = (**cluster.store.volume_by_name("data").unwrap()).clone();
    Ok((warning.map(|warning| warning.to_string()).unwrap_or_default(), volume))
}

#[test]
fn choice_between_differing_copies_only_names_the_trusted_node() {
    let cases: [(u128, &str, Edit); 4] = [
        (PRIMARY, "node-2", |fixture| fixture.differ(None)),
        (STANDBY, "node-1", |fixture| fixture.differ(None)),
        (PRIMARY, "node-2", |fixture| fixture.differ(Some(STANDBY))),
        (PRIMARY, "node-2", |fixture| {
            fixture.differ(None);
            fixture.disconnect(MirrorState::Standalone);
        }),
    ];
    for (number, other, edit) in cases {
        let (warning, volume) = adopt_after(edit, number).unwrap();
        assert!(warning.contains(&format!("blocks on {other} are overwritten")), "{warning}");

        let mut expected = MirrorFixture::new(edit);
        expected.mirror().trusted_node_id = NodeId::from_bits(number).to_string();
        assert_eq!(volume, Volume { meta: volume.meta.clone(), ..expected.volume });
    }
}

#[test]
fn disconnected_standby_of_an_unused_volume_is_chosen_and_the_other_copy_is_kept() {
    let edit: Edit = |fixture| {
        fixture.differ(None);
        fixture.disconnect(MirrorState::Standalone);
    };
    let (warning, volume) = adopt_after(edit, STANDBY).unwrap();

    assert!(warning.contains("the copy on node-1 is kept as a stale copy"), "{warning}");
    assert_eq!((volume.node, volume.standby()), (Some(NodeId::from_bits(STANDBY)), None));
    assert!(volume.lists_as_stale(NodeId::from_bits(PRIMARY), "copy"));
}

#[test]
fn unusable_copy_is_refused() {
    let cases: [(u128, &str, Edit); 3] = [
        (STANDBY, "the primary of volume data is working", |fixture| fixture.differ(Some(PRIMARY))),
        (STANDBY, "the copy is incomplete", |fixture| {
            fixture.differ(None);
            fixture.disconnect(MirrorState::Standalone);
            fixture.standby.set_disk(MirrorDisk::Inconsistent);
        }),
        (PRIMARY, "its disk has stalled", |fixture| fixture.primary.stalled = true),
    ];
    for (number, text, edit) in cases {
        let error = adopt_after(edit, number).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
}

#[test]
fn copy_is_forced_with_consent_if_the_primary_does_not_serve() {
    let cases: [(u128, &str, Edit); 5] = [
        (STANDBY, "may lack acknowledged writes", |fixture| fixture.primary.stalled = true),
        (STANDBY, "may lack acknowledged writes", |fixture| {
            fixture.differ(None);
            fixture.stop_node(PRIMARY);
        }),
        (PRIMARY, "may lack acknowledged writes", |fixture| {
            fixture.differ(None);
            fixture.interrupt(MirrorState::Protected);
        }),
        (PRIMARY, "is known to be old", |fixture| {
            fixture.interrupt(MirrorState::Standalone);
            fixture.primary.reverted = true;
        }),
        (PRIMARY, "is known to be old", |fixture| {
            fixture.interrupt(MirrorState::Standalone);
            fixture.primary.reverted = true;
            fixture.mirror().standby = None;
        }),
    ];
    for (number, text, edit) in cases {
        let (warning, volume) = adopt_after(edit, number).unwrap();
        assert!(warning.contains(text), "{warning}");
        assert_eq!(volume.node, Some(NodeId::from_bits(number)));
        assert!(volume.mirror.unwrap().forced);
    }
}
