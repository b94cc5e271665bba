//! Tests that data has one writer at a time, and that a new host path is used where it has data.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::TaskStatus;

use super::*;
use crate::consequence::ImageVolumes;
use crate::deploy::{PathSurvey, adopt_existing_paths, check_exclusive_mounts, new_host_paths};
use crate::volume::writers::departure;

impl Leader {
    /// Runs the control loops and the agents without advancing the clock.
    fn run_now(&mut self) {
        for _ in 0..20 {
            self.pass();
            let store = self.cluster.store.clone();
            let behind = store.tasks().filter(|task| {
                let is_held = !task.status.awaited_writer.is_empty() && task.is_live();
                let is_active = task.node.is_some() && !task.state().is_terminal();
                is_active && task.state() < task.desired && !is_held && !store.is_lost(task)
            });
            for task in behind {
                self.report_status(task, |status| {
                    status.set_state(task.desired.min(TaskState::Shutdown))
                });
            }
        }
    }

    /// Runs the control loops alone.
    fn run_without_agents(&mut self) {
        for _ in 0..5 {
            self.pass();
        }
    }

    fn report_status(&mut self, task: &Task, edit: impl FnOnce(&mut TaskStatus)) {
        let mut status = self.cluster.store.task(task.id).unwrap().status.clone();
        edit(&mut status);
        self.commit(vec![Change::Report { task: task.id, status }]);
    }

    fn now(&self, task: &Task) -> &Task {
        self.cluster.store.task(task.id).unwrap()
    }

    /// Returns the task that was created last in `service`.
    fn last_of(&self, service: &str) -> Task {
        let store = &self.cluster.store;
        let tasks = store.service_tasks(store.service_by_name(service).unwrap().id);
        (**tasks.max_by_key(|task| task.order()).unwrap()).clone()
    }

    /// Deploys `spec`, whose images all have `VOLUME /d`. Returns the notes.
    fn submit_database(
        &mut self,
        spec: &StackSpec,
        choice: VolumeReplicas,
    ) -> Result<Vec<String>, DeployError> {
        let specs = spec.services.iter().flat_map(|declared| &declared.spec);
        let images: ImageVolumes = specs
            .map(|spec| (spec.task().container().image.clone(), vec!["/d".to_owned()]))
            .collect();
        self.request(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)?;
            let options = WriterOptions { replicas: choice, ..WriterOptions::default() };
            check_writers(store, options, context, changes)?;
            check_exclusive_mounts(store, &images, choice, changes)
        })
    }
}

fn start_first(mut spec: StackSpec) -> StackSpec {
    declared(&mut spec, "db").update.get_or_insert_default().set_order(UpdateOrder::StartFirst);
    spec
}

fn on_shared_storage(name: &str, replicas: u64) -> StackSpec {
    let mut spec = project(&[(name, replicas, "/mnt/nfs")]);
    mount_of(&mut spec, name).shared_storage = true;
    spec
}

#[test]
fn start_first_stops_the_task_that_the_node_waits_for() {
    let mut leader = Leader::new(1);
    let mut spec = start_first(project(&[("db", 1, "data")]));
    leader.submit(&spec).unwrap();
    let old = leader.last_of("t_db");
    set_image(&mut spec, "db", "app:2");
    leader.deploy(&spec);
    leader.run_without_agents();

    let new = leader.last_of("t_db");
    leader.report_status(&new, |status| status.set_state(TaskState::Ready));
    leader.run_without_agents();
    assert!(leader.now(&old).is_live());
    leader.report_status(&new, |status| status.awaited_writer = old.id.to_string());
    leader.run_without_agents();
    assert_eq!(leader.now(&old).stop_reason, "stopped first, because its data admits one writer");
}

#[test]
fn service_hands_its_volume_to_its_new_dependency() {
    let mut leader = Leader::new(1);
    leader.submit(&project(&[("app", 1, "data")])).unwrap();
    let old = leader.last_of("t_app");
    assert_eq!(departure(&leader.cluster.store, &old), None);

    let mut spec = project(&[("app", 1, "/etc/localtime"), ("db", 1, "data")]);
    let dependency =
        Dependency { service: "t_db".to_owned(), required: true, ..Default::default() };
    declared(&mut spec, "app").depends_on.push(dependency);
    leader.deploy(&spec);
    leader.run_without_agents();
    assert_eq!(departure(&leader.cluster.store, &old).unwrap().targets, ["/d"]);
    assert!(leader.now(&old).is_live());

    leader.report_status(&leader.last_of("t_db"), |status| {
        status.set_state(TaskState::Ready);
        status.awaited_writer = old.id.to_string();
    });
    leader.run_without_agents();
    assert_eq!(leader.now(&old).stop_reason, "another service takes over its data");
}

#[test]
fn plan_names_the_mount_that_makes_an_update_stop_first() {
    let cases = [
        ("data", VolumeReplicas::Unspecified, Some("volume data at /d")),
        ("/srv/db", VolumeReplicas::Unspecified, Some("/srv/db at /d")),
        ("data", VolumeReplicas::Shared, None),
        ("data:ro", VolumeReplicas::Unspecified, None),
    ];
    for (source, declared, expected) in cases {
        let mut spec = start_first(project(&[("db", 1, source)]));
        mount_of(&mut spec, "db").set_replicas(declared);
        let notes = Leader::new(1).submit_database(&spec, VolumeReplicas::Unspecified).unwrap();
        assert_eq!(notes.len(), usize::from(expected.is_some()), "{source}: {notes:?}");
        assert!(notes.iter().zip(expected).all(|(note, words)| note.contains(words)), "{notes:?}");
    }
}

#[test]
fn second_writer_of_an_image_volume_needs_a_choice_on_any_cluster() {
    for (nodes, source) in [(1, "data"), (1, "/srv/db"), (2, "/srv/db")] {
        let mut leader = Leader::new(nodes);
        let mut scale =
            |count, choice| leader.submit_database(&project(&[("db", count, source)]), choice);
        scale(1, VolumeReplicas::Unspecified).unwrap();
        let refused = scale(2, VolumeReplicas::Unspecified);
        assert!(matches!(refused, Err(DeployError::ReplicasUndecided { .. })), "{source}");
        scale(2, VolumeReplicas::Shared).unwrap();
        scale(3, VolumeReplicas::Unspecified).unwrap();
    }
}

#[test]
fn orphaned_database_gets_no_second_writer() {
    let mut leader = Leader::new(1);
    leader.submit(&project(&[("db", 1, "data")])).unwrap();
    let old = leader.last_of("t_db");
    leader.report_status(&old, |status| status.exclusive_mounts.push("/d".to_owned()));

    let images = ImageVolumes::from([("postgis".to_owned(), vec!["/d".to_owned()])]);
    for (image, prune, is_refused) in
        [("postgis", false, true), ("postgis", true, false), ("backup-tool", false, false)]
    {
        let mut spec = StackSpec { source: "other".to_owned(), ..project(&[("gis", 1, "data")]) };
        set_image(&mut spec, "gis", image);
        let (checked, _) = leader.cluster.propose(|store, context, changes| {
            let summary = deploy_stack(store, spec, prune, context, changes).unwrap();
            crate::deploy::check_orphaned_writers(store, &images, &summary.orphaned, changes)
        });
        assert_eq!(checked.is_err(), is_refused, "{image}, {prune}");
    }
}

#[test]
fn replicas_that_share_with_another_service_are_advised_to_keep_sharing() {
    let mut leader = Leader::new(2);
    leader.submit(&project(&[("web", 1, "uploads"), ("db", 1, "uploads")])).unwrap();
    let refused = leader.scale_db(2, VolumeReplicas::Unspecified).unwrap_err().to_string();
    assert!(refused.contains("choose shared, because it is also mounted by t_web"), "{refused}");
    let warnings = leader.scale_db(2, VolumeReplicas::Separate).unwrap();
    assert!(warnings[0].contains("shares no files with t_web"), "{warnings:?}");
}

#[test]
fn only_writer_on_shared_storage_is_fenced_or_waits() {
    type Edit = fn(&mut StackSpec);
    let cases: [(u128, Edit, [bool; 2]); 5] = [
        (1, |_| {}, [false, false]),
        (3, |_| {}, [false, true]),
        (1, |spec| declared(spec, "db").unfenced = true, [true, true]),
        (1, |spec| declared(spec, "db").mode = replicas(2), [true, true]),
        (1, |spec| mount_of(spec, "db").read_only = true, [true, true]),
    ];
    for (index, (managers, edit, is_replaced)) in cases.into_iter().enumerate() {
        let mut leader = Leader::new(4);
        leader.cluster.put(crate::testing::edge_cluster(&[]));
        for number in 1..=4 {
            leader.edit_host(number, |node| node.description.protocol = PROTOCOL_VERSION);
        }
        for number in (1..=4).rev().take(managers as usize) {
            leader.edit_host(number, |node| node.raft_id = NonZeroU64::new(number as u64));
        }
        let mut spec = on_shared_storage("db", 1);
        edit(&mut spec);
        leader.submit(&spec).unwrap();
        let old = leader.last_of("t_db");
        let host = old.node.unwrap().bits();
        leader.edit_host(host, |node| node.status.set_state(NodeState::Down));

        // At once, and an hour later.
        for expected in is_replaced {
            leader.run_now();
            let new = leader.last_of("t_db");
            assert_ne!(new.id, old.id);
            assert_eq!(new.state() == TaskState::Running, expected, "{index}: {}", new.waiting_for);
            leader.cluster.now += Duration::from_secs(3600);
        }
        leader.edit_host(host, |node| node.status.set_state(NodeState::Ready));
        leader.settle();
        leader.assert_converged("the node has returned");
    }
}

#[test]
fn order_on_shared_storage_follows_the_report_of_the_new_task() {
    for is_exclusive in [false, true] {
        let mut leader = Leader::new(2);
        let mut spec = start_first(on_shared_storage("db", 1));
        leader.submit(&spec).unwrap();
        let old = leader.last_of("t_db");
        set_image(&mut spec, "db", "app:2");
        leader.deploy(&spec);
        leader.run_without_agents();
        let new = leader.last_of("t_db");
        assert_eq!(new.desired, TaskState::Ready);

        leader.report_status(&new, |status| {
            status.set_state(TaskState::Ready);
            status.exclusive_mounts.extend(is_exclusive.then(|| "/d".to_owned()));
        });
        leader.run_without_agents();
        assert_eq!(leader.now(&old).is_live(), !is_exclusive);
        assert_eq!(leader.now(&new).desired == TaskState::Running, !is_exclusive);
        leader.settle();
        leader.assert_converged("updated");
    }
}

#[test]
fn new_service_waits_for_the_removed_writer_of_its_shared_storage() {
    let mut leader = Leader::new(2);
    leader.submit(&on_shared_storage("db", 1)).unwrap();
    let mut spec = on_shared_storage("gis", 1);
    set_image(&mut spec, "gis", "postgis");
    leader.deploy(&spec);
    leader.run_without_agents();
    let new = leader.last_of("t_gis");
    assert_eq!(new.desired, TaskState::Ready);
    assert!(
        new.waiting_for.starts_with("waiting for t_db.1 to stop writing"),
        "{}",
        new.waiting_for
    );
    leader.settle();
    leader.assert_converged("replaced");
}

#[test]
fn removed_writer_on_an_unreachable_node_holds_back_a_later_service() {
    for does_node_return in [true, false] {
        let mut leader = Leader::new(2);
        leader.submit(&on_shared_storage("db", 1)).unwrap();
        let old = leader.last_of("t_db");
        let number = old.node.unwrap().bits();
        leader.edit_host(number, |node| node.status.set_state(NodeState::Down));
        let ((), changes) = leader.cluster.propose(|store, context, changes| {
            crate::deploy::remove_stack(store.stack_by_name("t").unwrap(), context, changes);
        });
        leader.commit(changes);
        leader.run_now();
        leader.cluster.now += Duration::from_secs(3600);
        leader.run_now();
        assert!(leader.now(&old).waiting_for.contains("may still write to shared storage"));

        let mut spec = stack_spec("u", &["db"]);
        let mount = mount_of(&mut on_shared_storage("db", 1), "db").clone();
        task_of(&mut spec, "db").container.get_or_insert_default().mounts.push(mount);
        leader.deploy(&spec);
        leader.run_now();
        let new = leader.last_of("u_db");
        assert_eq!(new.desired, TaskState::Ready);
        assert!(new.waiting_for.contains("t_db.1 may still write"), "{}", new.waiting_for);

        if does_node_return {
            leader.edit_host(number, |node| node.status.set_state(NodeState::Ready));
        } else {
            let removed = leader.request(|store, context, changes| {
                crate::node::remove(store, host(store, number), true, context, changes)
            });
            removed.unwrap();
        }
        leader.settle();
        assert!(leader.cluster.store.stack_by_name("t").is_none());
        assert_eq!(leader.last_of("u_db").state(), TaskState::Running);
    }
}

#[test]
fn new_host_path_is_used_on_the_node_that_has_its_data() {
    // Each of three nodes has no data ("-"), does not answer ("?"), or has the directory of that name.
    // A node that does not answer may also be down ("_") or of the previous release ("<").
    let cases = [
        ("-a-", Some(1), Ok(2)),
        ("?-a", None, Ok(3)),
        ("-ab", Some(3), Ok(3)),
        ("-ab", Some(1), Err("/srv/db has data on node-2, node-3")),
        ("-ab", None, Err("/srv/db has data on node-2, node-3")),
        ("aaa", None, Ok(1)),
        ("---", Some(3), Ok(1)),
        ("--?", None, Err("node-3 has not answered whether /srv/db has data")),
        ("--_", None, Err("node-3 has not answered whether /srv/db has data")),
        ("-a_", None, Ok(2)),
        ("--<", None, Err("could not be looked for on node-3")),
    ];
    for (states, deploying, expected) in cases {
        let mut leader = Leader::new(3);
        for (state, number) in states.chars().zip(1..).filter(|(state, _)| "?_".contains(*state)) {
            leader.edit_host(number, |node| {
                node.description.protocol = PROTOCOL_VERSION;
                if state == '_' {
                    node.status.set_state(NodeState::Down);
                }
            });
        }

        let spec = project(&[("db", 1, "/srv/db/"), ("worker", 1, "/srv/db")]);
        let requested = Vec::from_iter(spec.services.iter().flat_map(|declared| &declared.spec));
        let answers = states.chars().zip(1..).filter(|(state, _)| !"?_<".contains(*state)).map(
            |(state, number)| {
                let found = (state != '-').then(|| ("/srv/db".to_owned(), state.to_string()));
                (NodeId::from_bits(number), BTreeMap::from_iter(found))
            },
        );
        let survey = PathSurvey {
            paths: new_host_paths(&leader.cluster.store, &requested),
            answers: answers.collect(),
            deploying_node: deploying.map(NodeId::from_bits),
        };

        let result = leader.request(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)?;
            adopt_existing_paths(store, &survey, context, changes)
        });
        let message = result.map_or_else(|error| error.to_string(), |warnings| warnings.join("\n"));
        match expected {
            Ok(node) => {
                assert_eq!(leader.hosts_of(["t_db.1", "t_worker.1"]), [node; 2], "{states}");
                assert_eq!(message, "", "{states}");
                assert!(new_host_paths(&leader.cluster.store, &requested).is_empty());
            }
            Err(words) => assert!(message.contains(words), "{states}: {message}"),
        }
    }
}

#[test]
fn path_that_is_no_longer_shared_is_adopted_where_its_data_is() {
    for holder in [1, 2] {
        let mut leader = Leader::new(2);
        let mut spec = project(&[("db", 1, "/srv/db")]);
        set_image(&mut spec, "db", &format!("db:1@sha256:{}", "a".repeat(64)));
        mount_of(&mut spec, "db").shared_storage = true;
        leader.submit(&spec).unwrap();
        assert!(leader.cluster.store.volumes().any(|record| record.storage.shared));

        mount_of(&mut spec, "db").shared_storage = false;
        let requested = Vec::from_iter(spec.services.iter().flat_map(|declared| &declared.spec));
        let answers = [1, 2].map(|number| {
            let found = (number == holder).then(|| ("/srv/db".to_owned(), "a".to_owned()));
            (NodeId::from_bits(number), BTreeMap::from_iter(found))
        });
        let survey = PathSurvey {
            paths: new_host_paths(&leader.cluster.store, &requested),
            answers: answers.into(),
            deploying_node: None,
        };
        let deployed = leader.request(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)?;
            adopt_existing_paths(store, &survey, context, changes)
        });
        deployed.unwrap();
        assert_eq!(leader.hosts_of(["t_db.1"]), [holder]);
    }
}
