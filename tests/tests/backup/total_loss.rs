//! A stack with a built image, PostgreSQL and uploads is cloned, rehearsed on a spare host,
//! destroyed with its cluster and its source tree, and restored from S3.

use std::collections::BTreeSet;
use std::fs;

use shoal_tests::s3::S3Server;
use shoal_tests::{Agent, HttpReceiver, TestCluster, images_missing, serial_guard, skip, until};

use super::volume_backups::ctl;

const PROJECT: [(&str, &str); 4] = [
    ("compose.yml", include_str!("total_loss/compose.yml")),
    ("Dockerfile", "FROM busybox\nRUN mkdir /site && echo built >/site/index.html"),
    ("password", "secret"),
    ("uploads/logo", "logo"),
];
/// Inserts 1, 2, 3 and so on, one per transaction.
const WRITER: &str = "while sleep 0.05; do echo 'insert into orders default values;'; done | \
    psql -qh /tmp";

fn query(agent: &Agent, stack: &str, sql: &str) -> String {
    let run = || agent.ctl(&["exec", &format!("{stack}_db"), "psql", "-h", "/tmp", "-Atc", sql]);
    until("the database responds", run, |done| done.code == 0).stdout.trim().to_owned()
}

fn in_site(agent: &Agent, stack: &str, script: &str) -> String {
    agent.must(&["exec", "-w", "/site", &format!("{stack}_web"), "sh", "-c", script])
}

#[track_caller]
fn assert_complete(agent: &Agent, stack: &str, orders: &str) {
    let count = format!("select count(*) from orders where id <= {orders}");
    assert_eq!(query(agent, stack, &count), orders);
    assert_eq!(in_site(agent, stack, "cat index.html uploads/*"), "built\nlogophoto\n");
}

fn damage(agent: &Agent, stack: &str) {
    query(agent, stack, "truncate orders");
    in_site(agent, stack, "rm uploads/*");
}

/// Returns the name, size and modification time of each object.
fn objects(storage: &S3Server) -> BTreeSet<String> {
    let args = [storage.dir().to_str().unwrap(), "-type", "f", "-printf", "%P %s %T@\n"];
    storage.host.run("find", &args).lines().map(str::to_owned).collect()
}

fn use_own_disk(agent: &mut Agent) {
    agent.format_large_data();
    agent.separate_files();
}

#[test]
#[ignore = "make acceptance"]
fn stack_is_cloned_rehearsed_destroyed_and_restored() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres"]) {
        return;
    }
    let mut cluster = TestCluster::start_prepared(3, 0, &[], use_own_disk);
    let (storage, alerts) = (S3Server::start(cluster.switch.host(9)), HttpReceiver::default());
    let repository = |agent: &Agent| {
        let file = agent.file("s3.env", &S3Server::credentials_file());
        format!("{} --credentials-file {file}", storage.repository())
    };
    let production = &cluster.managers[0];
    cluster.agents().into_iter().for_each(|agent| alerts.listen(&agent.host, 9000));
    production.import_packed("postgres");
    let project = production.host_path("/srv/shop");
    fs::create_dir_all(project.join("uploads")).unwrap();
    for (name, text) in PROJECT {
        fs::write(project.join(name), text).unwrap();
    }
    ctl(production, 0, "stack deploy -f /srv/shop/compose.yml shop");
    ctl(production, 0, "notify add ops http://127.0.0.1:9000/hook");
    let set = format!("backup policy set {} --schedule @yearly", repository(production));
    let key = ctl(production, 0, &set).stdout;

    in_site(production, "shop", "echo photo >uploads/photo");
    query(production, "shop", "create table orders (id serial)");
    production.must(&["exec", "-d", "shop_db", "sh", "-c", WRITER]);
    let count = || query(production, "shop", "select count(*) from orders");
    let orders = until("the client writes", count, |count| count.len() > 1);
    ctl(production, 0, "backup run");
    let saved = objects(&storage);

    ctl(production, 0, "stack clone shop staging --start");
    assert_complete(production, "staging", &orders);
    damage(production, "staging");
    ctl(production, 0, "stack rm -v --force staging");

    let restore = |host, choice| {
        let mut agent = Agent::on(host, &["--name", "spare"]);
        use_own_disk(&mut agent);
        alerts.listen(&agent.host, 9000);
        agent.restart();
        let (from, key) = (repository(&agent), agent.file("key", &key));
        ctl(&agent, 0, &format!("cluster restore {from} --recovery-key-file {key}"));
        ctl(&agent, 1, "status");
        ctl(&agent, 0, choice);
        assert_complete(&agent, "shop", &orders);
        let url = format!("http://{}:8080/uploads/photo", agent.host.address());
        until(
            "the site responds",
            || storage.host.run("curl", &["-sm5", &url]),
            |it| it.trim() == "photo",
        );
        agent
    };
    let spare = restore(cluster.switch.host(7), "cluster drill");
    damage(&spare, "shop");
    ctl(&spare, 1, "stack backup shop");
    ctl(&spare, 1, "status");
    drop(spare);
    assert_complete(production, "shop", &orders);
    ctl(production, 0, "status");
    assert_eq!(objects(&storage), saved);
    let sent = alerts.requests("/hook");
    assert!(sent.is_empty(), "{sent:?}");

    cluster.managers.clear();
    assert!(!project.exists());
    let successor = restore(cluster.switch.host(8), "cluster resume");
    ctl(&successor, 0, "backup run");
    ctl(&successor, 0, "status");
}
