//! Restores and clones a database that has written to an anonymous volume or a host path.

use shoal_proto::v1::{MountType, VolumeState};

use super::*;
use crate::operation::stack_clone;
use crate::store::{Change, Slot, Task};
use crate::volume;

impl Site {
    /// Like [`Self::run`], with agents for all volumes.
    fn settle(&mut self) {
        for _ in 0..8 {
            self.run(8);
            let mut volumes: Vec<Arc<Volume>> = self.0.store.volumes().cloned().collect();
            volumes.retain(|volume| volume.state != VolumeState::Removed);
            for volume in volumes {
                self.run_agent(&volume.unique_name(), "");
                if let Some(id) = volume.node.filter(|_| volume.is_path()) {
                    let copy = VolumeCopy { copy_id: volume.copy_id.clone(), ..Default::default() };
                    self.edit_node(id, |node| {
                        node.description.volumes.insert(volume.name.clone(), copy);
                    });
                }
            }
        }
    }

    fn task(&self, service: &str) -> Arc<Task> {
        let mut tasks = self.0.store.tasks();
        Arc::clone(tasks.find(|task| task.is_live() && &*task.service_name == service).unwrap())
    }

    /// Lets the database report a new anonymous volume, and returns its name.
    fn write_anonymous(&mut self) -> String {
        let task = self.task("app_db");
        let name = format!("{}-{}", task.id, "a".repeat(16));
        let mut status = task.status.clone();
        status.container_id = "container".to_owned();
        status.anonymous_volumes = vec![name.clone()];
        self.0.apply(vec![Change::Report { task: task.id, status }]);
        self.settle();
        name
    }

    /// Returns a backup of the present state that has the named volumes and `also`.
    fn back_up(&self, also: &[&str]) -> RestorePoint {
        let names = ["app_data", "app_files"].iter().chain(also);
        let volumes = names.map(|name| {
            let job = BackupJob { snapshot: format!("of-{name}"), ..BackupJob::default() };
            VolumePoint { volume: self.volume(name), job, created_at: None }
        });
        RestorePoint {
            exact: None,
            image_platforms: Vec::new(),
            backup: Some(BackupSummary::default()),
            store: self.0.store.clone(),
            revision: history::as_running(&self.0.store, "app").unwrap(),
            volumes: volumes.collect(),
            images: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Removes the stack, and deletes the volume `name` with its record.
    fn remove_with(&mut self, name: &str) {
        self.remove();
        let record = Arc::clone(self.0.store.volumes_named(name).next().unwrap());
        self.edit_node(record.node.unwrap(), |node| drop(node.description.volumes.remove(name)));
        self.0.commit(|_, _, changes| changes.delete(&Object::Volume(record)));
    }

    /// Returns the snapshot that has filled the anonymous volume which the service's task claims.
    fn anonymous_snapshot(&self, service: &str) -> String {
        let task = self.task(service);
        let claim = task.volume_claims.iter().find(|claim| claim.implicit);
        let volume = self.volume(&claim.unwrap_or_else(|| panic!("{task:#?}")).name);
        assert_eq!((task.state(), task.node), (TaskState::Running, volume.node));
        volume.operation.unwrap().jobs[&volume.name].snapshot.clone()
    }

    fn missing_data(&self) -> String {
        self.0.store.latest_restore("app").unwrap().status.missing_data.concat()
    }
}

#[test]
fn anonymous_volume_returns_to_its_slot_whatever_has_become_of_it() {
    for history in ["kept", "deleted", "deployed again", "other slot"] {
        let (mut site, _) = Site::new();
        let name = site.write_anonymous();
        let (mut point, writer) = (site.back_up(&[&name]), site.task("app_db"));
        if history != "kept" {
            site.remove_with(&name);
        }
        if history == "deployed again" {
            site.deploy(&app(3));
            site.write_anonymous();
        }
        if history == "other slot" {
            let mut saved = site.0.clone();
            saved.store = point.store.clone();
            saved.put(Task { slot: Slot(3), ..Task::clone(&writer) });
            point.store = saved.store;
            point.volumes[2].volume.anonymous_mounts[0].slot = 3;
        }

        site.start(&point).unwrap();
        site.settle();
        assert_eq!(site.anonymous_snapshot("app_db"), format!("of-{name}"), "{history}");
        assert_eq!(site.missing_data(), "", "{history}");
    }
}

#[test]
fn deployer_restores_the_anonymous_volumes_of_its_own_stack() {
    let (mut site, _) = Site::new();
    let name = site.write_anonymous();
    let point = site.back_up(&[&name]);
    site.remove_with(&name);

    for (stack, is_allowed) in [("app", true), ("blog", false)] {
        let access = deployer(stack);
        let requester = Requester { access: Some(&access), ..Requester::default() };
        let (started, _) = site.0.propose(|store, context, changes| {
            start(store, (&point, ""), requester, context, changes)
        });
        assert_eq!(started.is_ok(), is_allowed, "{started:?}");
    }
}

#[test]
fn service_waits_for_data_that_only_the_original_had_until_it_is_reset() {
    for kind in ["anonymous", "named", "path"] {
        let (mut site, _) = Site::new();
        let name = match kind {
            "anonymous" => site.write_anonymous(),
            "named" => "app_data".to_owned(),
            _ => {
                let mut spec = app(2);
                let task = declared(&mut spec, "db").task.get_or_insert_default();
                task.container.get_or_insert_default().mounts.push(Mount {
                    r#type: MountType::Bind.into(),
                    source: "/srv/db".into(),
                    target: "/db".into(),
                    ..Mount::default()
                });
                site.deploy(&spec);
                site.settle();
                "/srv/db".to_owned()
            }
        };
        let mut point = site.back_up(&[]);
        point.volumes.retain(|saved| saved.volume.name != name);

        let mut intact = Site(site.0.clone());
        let warnings = intact.start(&point).unwrap().warnings.concat();
        intact.settle();
        assert!(warnings.contains("keeps its present data"), "{kind}: {warnings}");
        assert_eq!(intact.running(), ["db:2", "web:2"], "{kind}");

        site.remove_with(&name);
        let warnings = site.start(&point).unwrap().warnings.concat();
        site.settle();
        let command = format!("start empty (\"ctl volume reset {name}\")");
        assert!(warnings.contains("app_db will wait"), "{kind}: {warnings}");
        assert!(site.missing_data().contains(&command), "{kind}: {}", site.missing_data());
        let task = site.task("app_db");
        assert!(task.node.is_none() && format!("{task:?}").contains("lacks the data"), "{task:#?}");

        site.0.commit(|store, context, changes| {
            volume::reset(store, &name, context, changes).unwrap()
        });
        site.settle();
        assert_eq!(site.running(), ["db:2", "web:2"], "{kind}");
    }
}

#[test]
fn service_does_not_wait_for_a_volume_that_was_never_written() {
    let (mut site, _) = Site::new();
    let name = site.write_anonymous();
    site.0.put(Volume { empty: true, ..site.volume(&name) });
    let point = site.back_up(&[]);
    site.remove_with(&name);

    let warnings = site.start(&point).unwrap().warnings.concat();
    site.settle();
    assert!(!warnings.contains(&name), "{warnings}");
    assert_eq!(site.running(), ["db:2", "web:2"]);
}

#[test]
fn clone_gets_its_own_copy_of_an_anonymous_volume() {
    for is_from_backup in [false, true] {
        let (mut site, _) = Site::new();
        let name = site.write_anonymous();
        let (point, original) = (site.back_up(&[&name]), site.volume(&name));
        let (stack, copy) = ("app".into(), "copy".into());
        let request = CloneStackRequest { stack, name: copy, start: true, ..Default::default() };
        site.0.commit(|store, context, changes| {
            let backup = is_from_backup.then_some(&point);
            stack_clone::create(store, &request, backup, None, context, changes).unwrap();
        });
        site.settle();

        let task = site.task("copy_db");
        let claim = task.volume_claims.iter().find(|claim| claim.implicit).unwrap();
        assert!(task.state() == TaskState::Running && claim.name != name, "{task:#?}");
        assert_eq!(site.volume(&name), original);
        match is_from_backup {
            true => assert_eq!(site.anonymous_snapshot("copy_db"), format!("of-{name}")),
            false => {
                let operation = site.volume(&claim.name).operation.unwrap();
                assert_eq!(operation.originals[&claim.name].name, name);
            }
        }
    }
}
