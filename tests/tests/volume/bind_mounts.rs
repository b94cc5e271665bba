//! Project paths in a growing cluster, after a new checkout, and when deployed from another node.

use std::fs;

use shoal_tests::{TestCluster, serial_guard, skip, until};

use super::project::*;

#[test]
fn written_files_stay_real_when_a_node_joins() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_separate_files(1, 0);
    let mut w1 = cluster.joining(2, "w1", "worker", &[]);
    w1.separate_files();
    cluster.workers.push(w1);
    let (m1, w1) = (&cluster.managers[0], &mut cluster.workers[0]);
    for name in ["app.db", "acme.json", "nginx.conf", "certs/cert"] {
        write_file(m1, name, "old");
    }
    let live = "{type: bind, source: ./certs, target: /c, read_only: true, x-shoal-live: true}";
    let mut services = [
        ("web", 2, "./nginx.conf:/f, ./certs:/c:ro"),
        ("db", 1, "./app.db:/f"),
        ("proxy", 2, "./acme.json:/f"),
        ("mail", 1, live),
    ];
    compose(m1, &services, "");
    ctl(m1, DEPLOY);
    write(m1, "t_proxy.1", "/f", "issued");

    w1.restart_worker();
    w1.import_busybox();
    expect_node(m1, "w1", "Ready");
    let summary = [
        "Pinned to node m1: /srv/t/acme.json may have been modified by a task (t_proxy), \
         /srv/t/app.db is writable (t_db), /srv/t/certs has x-shoal-live (t_mail)",
        "Copied to the nodes: /srv/t/certs (t_web), /srv/t/nginx.conf (t_web)",
    ];
    assert_mentions(&ctl(m1, DEPLOY), &summary);
    write(m1, "t_db", "/f", "row");
    ctl(m1, "service restart t_db");
    expect(m1, "t_db", "/f", "row");
    assert_eq!(fs::read_to_string(m1.host_path("/srv/t/app.db")).unwrap(), "row");

    // Changes on the deploying node reach the copies of running tasks, and those of later tasks.
    let tasks = m1.running("t");
    write_file(m1, "certs/cert", "renewed");
    write_file(m1, "nginx.conf", "edited");
    expect(m1, "t_mail", "/c/cert", "renewed");
    for task in ["t_web.1", "t_web.2"] {
        expect(m1, task, "/c/cert", "renewed");
        expect(m1, task, "/f", "edited");
    }
    assert_eq!(m1.running("t"), tasks);
    ctl(m1, "service restart t_web");
    expect(m1, "t_web.1", "/c/cert", "renewed");
    ctl(m1, DEPLOY);
    assert!(!m1.ctl(&["alerts"]).stdout.contains("own copy"));

    // A written copy outlives its task, and stops only a deploy that would replace it.
    write(m1, "t_web.2", "/f", "new");
    ctl(m1, "service restart t_web");
    expect(m1, "t_web.2", "/f", "new");
    expect(m1, "t_web.1", "/f", "edited");
    until("the alert", || m1.ctl(&["alerts"]).stdout, |alerts| alerts.contains("own copy"));
    ctl(m1, DEPLOY);
    ctl(m1, "volume prune -f --all-nodes");
    write_file(m1, "nginx.conf", "conflict");
    refused(m1, DEPLOY, &["modified its copy of /srv/t/nginx.conf", "x-shoal-live"]);
    expect(m1, "t_web.2", "/f", "new");
    ctl(m1, &format!("{DEPLOY} --overwrite-file nginx.conf"));
    expect(m1, "t_web.2", "/f", "conflict");
    ctl(m1, "stack rollback t");
    expect(m1, "t_web.2", "/f", "new");

    services[0].2 = "{type: bind, source: ./nginx.conf, target: /f, x-shoal-live: true}";
    compose(m1, &services, "");
    ctl(m1, DEPLOY);
    write(m1, "t_web.2", "/f", "kept");
    expect(m1, "t_web.1", "/f", "kept");
}

#[test]
fn deploy_replaces_only_tasks_whose_source_was_replaced() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    let services =
        [("dir", 1, "./conf:/c:ro"), ("file", 1, "./conf/app.toml:/f"), ("db", 1, "./data:/d")];
    compose(m1, &services, "");
    refused(m1, DEPLOY, &["/srv/t/conf/app.toml does not exist", "touch", "mkdir"]);
    write_file(m1, "conf/app.toml", "1");
    ctl(m1, DEPLOY);
    assert_eq!(ctl(m1, DEPLOY).stdout, "");

    fs::remove_dir_all(m1.host_path("/srv/t/conf")).unwrap();
    write_file(m1, "conf/app.toml", "2");
    assert_eq!(ctl(m1, DEPLOY).stdout, "Updating service t_dir\nUpdating service t_file\n");
    expect(m1, "t_dir", "/c/app.toml", "2");
    expect(m1, "t_file", "/f", "2");
    assert_eq!(ctl(m1, DEPLOY).stdout, "");

    ctl(m1, "stack rm t");
    expect_listed(m1, "/srv/t/data m1 current");
    fs::remove_dir_all(m1.host_path("/srv/t/data")).unwrap();
    assert_mentions(&ctl(m1, DEPLOY), &["/srv/t/data no longer exists"]);
}

#[test]
fn deploy_from_another_checkout_needs_an_override() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_separate_files(3, 0);
    let [m1, _, m3] = &mut cluster.managers[..] else { unreachable!() };
    for node in [&*m1, &*m3] {
        compose(node, &[("web", 1, "./uploads:/d")], "");
    }
    ctl(m3, DEPLOY);
    write(m3, "t_web", "/d/f", "photo");
    expect_listed(m1, "/srv/t/uploads m3 current t_web");
    let reason = ["/srv/t/uploads", "m3", "--relocate-paths"];
    refused(m1, DEPLOY, &reason);
    m3.kill("-9");
    expect_node(m1, "m3", "Down");
    refused(m1, DEPLOY, &reason);
    assert!(!m1.host_path("/srv/t/uploads").exists());

    let relocate = format!("{DEPLOY} --relocate-paths");
    ctl(m1, &relocate);
    expect(m1, "t_web", "/d/f", "");
    m3.restart();
    expect_node(m1, "m3", "Ready");
    refused(m3, DEPLOY, &["m1", "--relocate-paths"]);
    ctl(m3, &relocate);
    expect(m3, "t_web", "/d/f", "photo");
}

#[test]
fn fresh_checkout_on_the_same_node_needs_consent_unless_it_has_the_data() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    let check_out = || {
        compose(m1, &[("db", 1, "./data:/d")], "");
        write_file(m1, "data/.gitkeep", "");
    };
    check_out();
    ctl(m1, DEPLOY);
    write(m1, "t_db", "/d/f", "row");

    // A fresh checkout takes the place of the directory that the task has mounted.
    fs::rename(m1.host_path("/srv/t"), m1.host_path("/srv/moved")).unwrap();
    check_out();
    refused(m1, DEPLOY, &["/srv/t/data", "--accept other-data"]);
    expect(m1, "t_db", "/d/f", "row");

    // The data has moved with its project, whose files are older than those of the fresh checkout.
    let placeholder = fs::File::open(m1.host_path("/srv/moved/data/.gitkeep")).unwrap();
    placeholder.set_modified(std::time::UNIX_EPOCH).unwrap();
    ctl(m1, &DEPLOY.replace("/srv/t/", "/srv/moved/"));
    expect(m1, "t_db", "/d/f", "row");

    // The fresh checkout is now in another place than the data.
    refused(m1, DEPLOY, &["/srv/moved/data", "--accept other-data"]);
    expect(m1, "t_db", "/d/f", "row");
    ctl(m1, &format!("{DEPLOY} --accept other-data"));
    expect(m1, "t_db", "/d/f", "");
}
