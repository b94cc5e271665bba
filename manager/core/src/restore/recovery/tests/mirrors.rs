//! Drills and resumes of a cluster with a mirrored volume.

use shoal_proto::v1::{MirrorStandby, MirrorState, VolumeMirror};

use super::*;

const STANDBY: u128 = 4;

fn restored() -> World {
    World::restored_after(|world| {
        world.cluster.put(host(STANDBY));
        let (node_id, secret) = (id(STANDBY).to_string(), "original".to_owned());
        let mirror = VolumeMirror {
            id: "device".into(),
            state: MirrorState::Protected.into(),
            standby: Some(MirrorStandby { node_id, secret, ..Default::default() }),
            ..Default::default()
        };
        let volume = Volume { mirror_bytes: 1 << 30, mirror: Some(mirror), ..world.data() };
        world.cluster.put(volume);
        world.report_volume();
    })
}

#[test]
fn drill_leaves_the_mirror_alone_and_a_resume_returns_to_any_surviving_copy() {
    for survivors in [&[WORKER, STANDBY][..], &[WORKER], &[STANDBY]] {
        let mut world = restored();
        world.start(&request(RecoveryMode::Drill), &[]).unwrap();
        assert!(world.runs_on_spare() && world.data().mirror.is_none());

        world.start(&request(RecoveryMode::Resume), survivors).unwrap();
        let data = world.data();
        assert_eq!((data.node, data.standby()), (Some(id(WORKER)), Some(id(STANDBY))));
        let mirror = data.mirror.unwrap();
        assert!(mirror.restored && mirror.id == "device" && !world.runs_on_spare());
        assert_ne!(mirror.standby.unwrap().secret, "");
    }
}

#[test]
fn resume_without_either_copy_restores_the_backup() {
    let mut world = restored();
    world.start(&request(RecoveryMode::Resume), &[]).unwrap();
    assert!(world.runs_on_spare() && world.data().mirror_bytes > 0);
}
