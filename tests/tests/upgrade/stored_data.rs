//! Data that earlier releases have stored. tests/fixtures holds one archive for each protocol
//! version, which scripts/write-fixture.sh writes with that release's programs.

mod fixture;
mod transcript;

use std::collections::BTreeSet;
use std::fs;

use shoal_core::store::Change;
use shoal_manager::state_file;
use shoal_proto::v1::{ObjectKey, ObjectKind};
use shoal_proto::{OLDEST_DATA_VERSION, OLDEST_NODE_PROTOCOL, PROTOCOL_VERSION};
use shoal_tests::{Agent, Host, HttpReceiver, Output, Switch, serial_guard, skip};

use fixture::{Fixture, shell};

/// The protocol version that added each kind of object that release 0.1 did not have.
const ADDED_KINDS: [(ObjectKind, u32); 6] = [
    (ObjectKind::BackupRun, 10),
    (ObjectKind::GitSource, 10),
    (ObjectKind::JobRun, 10),
    (ObjectKind::PastAlert, 10),
    (ObjectKind::Restore, 10),
    (ObjectKind::SnapshotRecord, 11),
];

/// The first protocol version whose backup policy saves the cluster state in a repository.
const FIRST_WITH_POLICY: u32 = 10;

/// Returns whether the tests that run stored containers must be skipped.
fn skip_containers() -> bool {
    let is_other_platform = !cfg!(target_arch = "x86_64");
    if is_other_platform {
        shoal_prereq::skip("the images in the fixtures are for x86_64");
    }
    is_other_platform || skip() || ["restic", "git"].into_iter().any(shoal_prereq::lacks_program)
}

/// Asserts that the agent refuses to start for `reason`, and leaves its data directory as it is.
fn assert_refused(agent: &Agent, reason: &str) {
    let listing = || shell(agent.dir(), "find data -printf '%p %s %C@\\n' | sort");
    let before = listing();
    let output = Output::of(&mut agent.command());
    assert!(output.code == 1 && output.stderr.contains(reason), "{output:?}");
    assert_eq!(listing(), before);
}

#[test]
fn fixtures_have_every_kind_of_object() {
    let fixtures = Fixture::all();
    let newest = fixtures.last().unwrap().version;
    let kinds = (1..=i32::from(u16::MAX)).filter_map(|number| ObjectKind::try_from(number).ok());
    let kinds = Vec::from_iter(kinds);
    for fixture in fixtures {
        let store = fixture.cluster_state();
        let stored = store.objects().map(|object| ObjectKey::from(object.key()).kind());
        let stored = BTreeSet::from_iter(stored);
        for kind in &kinds {
            let added = ADDED_KINDS.iter().find(|(added, _)| added == kind);
            let is_later = added.is_some_and(|(_, version)| *version > fixture.version);
            assert!(
                stored.contains(kind) || (is_later && fixture.version != newest),
                "fixture {} has no {kind:?}; for a new kind, store one in \
                 tests/fixtures/recipe/recipe.sh, run scripts/write-fixture.sh, and list the kind \
                 in ADDED_KINDS",
                fixture.version
            );
        }
    }
}

#[test]
fn objects_of_every_release_are_usable() {
    let _turn = serial_guard();
    if skip_containers() {
        return;
    }
    for fixture in Fixture::all() {
        let switch = Switch::new();
        let mut manager = fixture.manager(&switch, "data");
        let mut worker = fixture.worker(&switch);
        let _git_server = fixture::start_git_server(&manager, &worker.host);
        let notifier = HttpReceiver::default();
        notifier.listen(&manager.host, 9000);

        manager.spawn_again();
        transcript::run(&manager, "unlock", fixture.version);
        worker.restart_worker();
        transcript::run(&manager, "objects", fixture.version);

        assert!(!notifier.requests("/hook-secret").is_empty());
        for agent in [&manager, &worker] {
            assert_eq!(shell(agent.dir(), "cat data/format"), format!("{PROTOCOL_VERSION}\n"));
        }
    }
}

#[test]
fn cluster_backups_of_every_release_are_restored() {
    let _turn = serial_guard();
    if skip_containers() {
        return;
    }
    for fixture in Fixture::all() {
        let mut transcripts = vec!["restore-file", "restore-locked-file"];
        if fixture.version >= FIRST_WITH_POLICY {
            transcripts.push("restore-repository");
        }
        for name in transcripts {
            let mut spare = fixture.empty_node(Host::new(), "spare");
            spare.restart();
            transcript::run(&spare, name, fixture.version);
        }
    }
}

#[test]
fn manager_with_peers_skips_a_release_only_as_a_new_cluster() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    for fixture in Fixture::all() {
        let switch = Switch::new();
        let mut manager = fixture.manager(&switch, "with-peer");
        if fixture.version < OLDEST_NODE_PROTOCOL {
            assert_refused(&manager, "this manager cannot skip a release");
        }

        manager.set_flags(&["--name", "stored", "--force-new-cluster"]);
        manager.restart();
        transcript::run(&manager, "new-cluster", fixture.version);
    }
}

#[test]
fn unsupported_data_is_refused_and_untouched() {
    if skip() {
        return;
    }
    let switch = Switch::new();
    let manager = Fixture::oldest().manager(&switch, "data");
    for (version, reason) in
        [(PROTOCOL_VERSION + 1, "newer version"), (OLDEST_DATA_VERSION - 1, "too old")]
    {
        shell(manager.dir(), &format!("echo {version} >data/format"));
        assert_refused(&manager, reason);
    }
}

#[test]
fn newer_cluster_state_is_refused() {
    if skip() {
        return;
    }
    let mut store = Fixture::oldest().cluster_state();
    let mut cluster = (**store.cluster().unwrap()).clone();
    cluster.state.protocol = PROTOCOL_VERSION + 1;
    let change = Change::Put { expected: cluster.meta.version, object: cluster.into() };
    store.apply(store.version() + 1, vec![change]).unwrap();

    let mut agent = Agent::prepare();
    let file = agent.dir().join("backup");
    fs::write(&file, state_file::encode(&store)).unwrap();
    agent.set_flags(&["--restore", file.to_str().unwrap()]);
    let output = Output::of(&mut agent.command());
    assert!(output.code == 1 && output.stderr.contains("upgrade Shoal"), "{output:?}");
}
