//! Writable project files across rollbacks, volume moves and the removal of their stack.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use shoal_tests::{TestCluster, serial_guard, skip, until};

use super::stored_projects::laptop;

const PROJECT: &str = "
services:
  a:
    image: busybox
    command: sh -c 'grep -q bad /app.conf || exec sleep 1000; exit 1'
    stop_grace_period: 0s
    volumes: [./app.conf:/app.conf, ./dir:/dir]
";

#[test]
#[ignore = "make acceptance"]
fn remote_deploys_and_rollbacks_deliver_files_that_no_task_has_changed() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 1);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    let laptop = laptop(&cluster, &manager.create_token("admin", &["--role", "admin"]));
    laptop.file("t/compose.yaml", PROJECT);
    let run = |script: &str| {
        laptop.shell(&format!("cd t; deploy='ctl stack deploy --monitor 0s'; {script}"))
    };
    let contents =
        || laptop.ctl(&["exec", "t_a.1", "sh", "-c", "echo $(cat /app.conf /dir/?)"]).stdout;
    let refuses = |edit: &str, message: &str| {
        let output = run(&format!("{edit}; ! $deploy 2>&1"));
        assert!(output.contains(message), "{output}");
    };

    run(
        "echo one >app.conf; $deploy; mkdir dir; echo a1 >dir/a; $deploy; ctl stack rollback --monitor 0s t",
    );
    assert_eq!(contents(), "one\n");
    run("for f in a b c; do echo ${f}1 >dir/$f; done; $deploy");
    run("ctl exec t_a.1 sh -c 'echo task >/dir/c'");
    run("echo two >app.conf; echo a2 >dir/a; mv dir/b dir/d; $deploy");
    assert_eq!(contents(), "two a2 task b1\n");
    run("ctl stack rollback --monitor 0s t");
    assert_eq!(contents(), "one a1 b1 task\n");
    run("echo bad >app.conf; ! ctl stack deploy --monitor 2s --timeout 10s --rollback-on-failure");
    until("the files are restored", contents, |text| text == "one a1 b1 task\n");

    let elsewhere = "$(ctl node ls --format '{{.Hostname}}' | grep -vx $(ctl service ps t_a --format '{{.Node}}' | head -1))";
    run(&format!("ctl volume move t_project-dir --to {elsewhere}; ctl stack rm t"));
    refuses("echo three >app.conf", "the project no longer has dir/b");
    refuses("echo c3 >dir/c", "dir/c changed both");
    run("$deploy --keep-file dir/c --overwrite-file dir/b; ctl stack plan --exit-code");
    assert_eq!(contents(), "three a2 task b1\n");

    run("echo a4 >dir/a; head -c 2000000 /dev/zero >dir/large; $deploy");
    assert_eq!(laptop.ctl(&["exec", "t_a.1", "stat", "-c%s", "/dir/large"]).stdout, "2000000\n");
    run("ctl exec t_a.1 sh -c 'echo task >/app.conf'");
    assert_eq!(contents(), "task a4 task b1\n");
    let output = run(
        "ctl stack rollback --monitor 0s t; $deploy --overwrite-file app.conf; rm -r dir; ctl stack plan --exit-code",
    );
    assert_eq!(contents(), "three a4 task b1\n", "{output}");
}

#[test]
#[ignore = "make acceptance"]
fn export_of_a_project_on_a_node_omits_private_files_and_names_drift() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    let laptop = laptop(&cluster, &manager.create_token("admin", &["--role", "admin"]));
    let dir = Path::new(&manager.file("outside", "one")).with_file_name("t");
    fs::create_dir(&dir).unwrap();
    let file = manager
        .file("t/app.yml", &PROJECT.replace("./dir:/dir", "./key:/key, ../outside:/outside"));
    for (name, mode) in [("t/key", 0o600), ("t/app.conf", 0o644)] {
        fs::set_permissions(manager.file(name, "one"), Permissions::from_mode(mode)).unwrap();
    }
    manager.must(&["stack", "deploy", "--monitor", "0s", "-f", &file]);
    let files =
        laptop.shell("ctl stack export t copy >&2; cd copy; ctl stack plan --exit-code >&2; ls");
    assert_eq!(files, "app.conf\napp.yml\nshoal-export.json\n");
    let refused = laptop.shell("cd copy; echo two >app.conf; ! ctl stack deploy 2>&1");
    assert!(refused.contains("cannot deliver the changes to app.conf"), "{refused}");
    let output =
        laptop.shell("ctl service update -d --env-add A=1 t_a; ctl stack export t later 2>&1");
    assert!(output.contains("not in the export"), "{output}");

    fs::write(dir.join("app.conf"), "two").unwrap();
    manager.must(&["stack", "deploy", "--monitor", "0s", "-f", &file]);
    let output = laptop.shell("ctl stack rollback --monitor 0s t 2>&1");
    assert!(output.contains("app.conf has changed since revision"), "{output}");
    let exported = laptop
        .shell("ctl stack export t last >/dev/null 2>&1; find last -name app.conf | xargs cat");
    assert_eq!(exported.trim(), "two");
}

#[test]
#[ignore = "make acceptance"]
fn restored_volumes_remember_which_files_were_delivered() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    let repository = manager.dir().join("backups");
    fs::create_dir(&repository).unwrap();
    manager.must(&["backup", "policy", "set", repository.to_str().unwrap()]);
    let laptop = laptop(&cluster, &manager.create_token("admin", &["--role", "admin"]));
    laptop.file("t/compose.yaml", PROJECT);
    let run = |script: &str| laptop.shell(&format!("cd t; {script}"));
    run("mkdir dir; echo one | tee app.conf dir/a dir/b; ctl stack deploy --monitor 0s");
    run("ctl exec t_a.1 sh -c 'echo task >/app.conf; rm /dir/a'");
    run("ctl stack backup t && ctl stack rm -v -f t");
    run("ctl stack restore --force t");
    run("echo two >dir/b; ctl stack deploy --monitor 0s");
    let contents = laptop.ctl(&["exec", "t_a.1", "sh", "-c", "cat /app.conf /dir/?"]).stdout;
    assert_eq!(contents, "task\ntwo\n");
}
