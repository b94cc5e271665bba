//! A Django site on three nodes loses its orders to a wrong DELETE, and then all its nodes.

use std::thread;
use std::time::{Duration, Instant};

use shoal_tests::wal_lab::{Database, Destination, Second};
use shoal_tests::{Agent, Host, Output, TestCluster, images_missing, serial_guard, skip, until};

use super::lost_node::{MAX_LOSS, await_worst_moment};
use super::{NEWEST, Setup, ctl};

const WEB: &str = "{image: django, configs: [shop.py], ports: ['8000:8000'], \
    command: [sh, -c, 'python3 /shop.py && exec gunicorn --chdir / --bind :8000 shop'], \
    depends_on: {db: {condition: service_healthy}}}";
const ORDER_INTERVAL: Duration = Duration::from_millis(250);
/// Ends the load after about ten minutes, if the test fails before it destroys the nodes.
const MAX_ORDERS: usize = 2400;

/// Sends a request for the orders to the site on `address`. Returns `None` if it fails.
fn request(client: &Host, method: &str, address: &str) -> Option<String> {
    let url = format!("http://{address}:8000/orders");
    let done = Output::of(client.command("curl").args(["-fsm30", "-X", method, &url]));
    (done.code == 0).then_some(done.stdout)
}

/// Places orders until a request fails. Returns the number of each, and when it was acknowledged.
fn place_orders(client: &Host, address: &str) -> Vec<(String, Instant)> {
    let order = |_| {
        thread::sleep(ORDER_INTERVAL);
        Some((request(client, "POST", address)?, Instant::now()))
    };
    (0..MAX_ORDERS).map_while(order).collect()
}

/// Asserts that the site on `agent` lacks only the last orders, from at most [`MAX_LOSS`].
fn assert_loss_is_bounded(client: &Host, agent: &Agent, placed: &[(String, Instant)]) {
    let list = || request(client, "GET", agent.host.address());
    let listed = until("the site responds", list, Option::is_some).unwrap();
    let is_kept = |((number, _), kept): &(&(String, Instant), &str)| number == kept;
    let kept = placed.iter().zip(listed.split(' ')).take_while(is_kept).count();
    assert!(kept > 0 && kept == listed.split(' ').count().min(placed.len()), "{listed}");

    let loss = placed.last().unwrap().1 - placed[kept - 1].1;
    eprintln!("lost {} of {} orders, from the last {loss:.1?}", placed.len() - kept, placed.len());
    assert!(loss <= MAX_LOSS);
}

fn deploy_site(database: Database<'_>) {
    let Database { agent, image } = database;
    _ = agent.file("shop.py", include_str!("shop.py"));
    let text = format!(
        "services: {{db: {}, web: {WEB}}}\nconfigs: {{shop.py: {{file: shop.py}}}}\n\
         volumes: {{data: {{x-shoal-backup: {{continuous: postgres}}}}}}",
        image.service("")
    );
    ctl(agent, 0, &format!("stack deploy -f {} app", agent.file("app.yml", &text)));
}

fn recover_deleted_orders(database: Database<'_>, client: &Host) {
    let send = |method| request(client, method, database.agent.host.address());
    until("the site responds", || send("GET"), Option::is_some);
    let orders = Vec::from_iter((0..15).map(|_| send("POST").unwrap())).join(" ");
    let before_delete = Second::await_next();
    assert_eq!(send("DELETE").unwrap(), "");

    database.with_clone(before_delete, || {
        let list = ["exec", "copy_web", "wget", "-qO-", "http://127.0.0.1:8000/orders"];
        let listed = until("the clone responds", || database.agent.ctl(&list), |it| it.code == 0);
        assert_eq!(listed.stdout, orders);
    });
    assert_eq!(send("GET").unwrap(), "");
}

#[test]
#[ignore = "make acceptance"]
fn orders_survive_a_delete_and_the_loss_of_all_nodes() {
    let _turn = serial_guard();
    let Setup(image, storage) = NEWEST;
    if skip() || image.is_missing() || images_missing(["django"]) {
        return;
    }
    let mut cluster = TestCluster::start_prepared(3, 0, &[], |agent| storage.prepare(agent));
    let destination = Destination::start(storage, &cluster.switch);
    let (client, nodes) = (&destination.host, std::mem::take(&mut cluster.managers));
    for agent in &nodes {
        image.import(agent);
        agent.import_packed("django");
    }
    let database = Database { agent: &nodes[0], image };
    deploy_site(database);
    let key = destination.set_policy(database.agent);
    database.await_window();
    ctl(database.agent, 0, "backup run");

    recover_deleted_orders(database, client);

    let address = database.agent.host.address().to_owned();
    let placed = thread::scope(|scope| {
        let load = scope.spawn(|| place_orders(client, &address));
        await_worst_moment(Database { agent: &nodes[0], image }, Second::now());
        assert!(!load.is_finished(), "an order has failed");
        (1..=3).for_each(|number| cluster.switch.plug(number, false));
        drop(nodes);
        load.join().unwrap()
    });

    let mut spare = Agent::on(cluster.switch.host(8), &["--name", "spare"]);
    storage.prepare(&mut spare);
    spare.restart();
    let (from, key) = (destination.arguments(&spare), spare.file("key", &key));
    ctl(&spare, 0, &format!("cluster restore {from} --recovery-key-file {key}"));

    let saved = destination.objects();
    ctl(&spare, 0, "cluster drill");
    assert_loss_is_bounded(client, &spare, &placed);
    assert_eq!(destination.objects(), saved);

    ctl(&spare, 0, "cluster resume");
    assert_loss_is_bounded(client, &spare, &placed);
    Database { agent: &spare, image }.await_window();
}
