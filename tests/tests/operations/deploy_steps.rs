//! A deploy changes volumes only after the leader has admitted it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use crate::deploy::stored_projects::laptop;

/// A database with a project path, and a migration that runs until the file `/data/done` exists.
const SHOP: &str = "services:
  db:
    image: busybox
    command: sleep 600
    init: true
    volumes: ['data:/data', './conf:/conf']
    deploy: {update_config: {monitor: 0s}}
  migrate:
    image: busybox
    command: [sh, -c, 'until [ -e /data/done ]; do sleep 0.1; done']
    init: true
    restart: 'no'
    volumes: ['data:/data']
    depends_on: [db]
  web:
    image: busybox
    command: sleep 600
    init: true
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 0s}}
volumes: {data: {}}
";

/// Returns the data files and the delivery records of the volumes that hold project paths.
fn volume_files(agent: &Agent) -> BTreeMap<PathBuf, String> {
    let entries = |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let root = agent.dir().join("data/volumes");
    let is_project_volume =
        |dir: &PathBuf| dir.file_name().unwrap().to_string_lossy().starts_with("shop_project-");

    let mut files = BTreeMap::new();
    for volume in entries(&root).filter(is_project_volume) {
        for path in entries(&volume.join("_data")).chain([volume.join("project-files.json")]) {
            let text = fs::read_to_string(&path).unwrap();
            files.insert(path.strip_prefix(&root).unwrap().to_owned(), text);
        }
    }
    files
}

#[test]
fn refused_or_waiting_deploy_has_changed_no_volume() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    let token = manager.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    let laptop = laptop(&cluster, &token);
    let stack = |command: &str, compose: &str, flags: &str| {
        let file = laptop.file("shop/compose.yaml", compose);
        let line = format!("stack {command} -f {file} {flags} shop");
        laptop.ctl(&Vec::from_iter(line.split_whitespace()))
    };
    let operations = || manager.must(&["operation", "ls", "shop"]);

    laptop.file("shop/conf/a", "one");
    let first = stack("deploy", SHOP, "--detach");
    assert_eq!(first.code, 0, "{first:?}");
    until("the migration runs", operations, |listed| listed.contains("migration-"));
    manager.must(&["exec", "shop_db", "sh", "-c", "printf task >/conf/a"]);
    let before = volume_files(manager);
    assert_eq!(before[Path::new("shop_project-conf/_data/a")], "task");

    // Each further deploy would fill a new volume, and let a task overwrite a file.
    laptop.file("shop/conf/a", "two");
    laptop.file("shop/extra/b", "new");
    let next = SHOP.replace("'./conf:/conf'", "'./conf:/conf', './extra:/extra'");
    let overwrite = "--overwrite-file conf/a";

    let plan = stack("plan", &next, overwrite);
    let steps = "Before the stack changes:
  copy     extra to new volume shop_project-extra
  record   changes to conf for volume shop_project-conf
";
    assert!(plan.stdout.contains(steps), "{plan:?}");

    let privileged = next.replace("  web:\n", "  web:\n    privileged: true\n");
    for (compose, flags, reason) in [
        (&next, "--timeout 1s", "waiting for the migration"),
        (&next, "--expected-revision 7", "revision 7 was expected"),
        (&privileged, "", "permission denied"),
    ] {
        let refused = stack("deploy", compose, &format!("{overwrite} {flags}"));
        assert!(refused.code == 1 && refused.stderr.contains(reason), "{refused:?}");
        assert_eq!(volume_files(manager), before, "{reason}");
        assert!(!manager.must(&["volume", "ls"]).contains("shop_project-extra"), "{reason}");
    }

    let is_queued = |listed: &String| listed.contains("queued");
    until("the first waiter has expired", operations, |listed| !is_queued(listed));
    let (while_waiting, deployed) = thread::scope(|scope| {
        let observer = scope.spawn(|| {
            until("the deploy waits", operations, is_queued);
            let files = volume_files(manager);
            manager.must(&["exec", "shop_db", "touch", "/data/done"]);
            files
        });
        let deployed = stack("deploy", &next, &format!("{overwrite} --timeout 120s"));
        (observer.join().unwrap(), deployed)
    });
    assert_eq!(while_waiting, before);
    assert_eq!(deployed.code, 0, "{deployed:?}");
    assert_eq!(manager.must(&["exec", "shop_db", "cat", "/conf/a", "/extra/b"]), "twonew");
}
