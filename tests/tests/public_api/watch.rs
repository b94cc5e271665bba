//! A watch converges to the listings, whatever happens to its manager or its reader.

use std::time::{Duration, Instant};

use shoal_proto::v1::watch_event::Object;
use shoal_proto::v1::{self, WatchKind, WatchRequest};
use shoal_rpc::client::Client;
use shoal_tests::api_client::{Mirror, connect, create_pending_service};
use shoal_tests::{TestCluster, serial_guard, skip, until};
use tokio::time::timeout;
use tonic::{Code, Status};

const TIMEOUT: Duration = Duration::from_secs(90);
const STACK: &str = "
services:
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    configs: [page]
    volumes: ['data:/data']
    deploy: {mode: global, resources: {reservations: {memory: 10M}}}
configs: {page: {content: hello}}
volumes: {data: {}}
";

async fn listing(client: &Client) -> Result<Vec<Object>, Status> {
    let mut objects = Vec::new();
    macro_rules! list {
        ($($request:ident: $kind:ident),*) => {$(
            objects.extend(client.list(v1::$request::default()).await?.into_iter().map(Object::$kind));
        )*};
    }
    list!(ListNodesRequest: Node, ListStacksRequest: Stack, ListNetworksRequest: Network);
    list!(ListSecretsRequest: Secret, ListConfigsRequest: Config, ListServicesRequest: Service);
    list!(ListClusterVolumesRequest: Volume, ListTasksRequest: Task);
    Ok(objects)
}

async fn converge(mirror: &mut Mirror, client: &Client) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        while let Ok(synced) = timeout(Duration::from_millis(300), mirror.sync()).await {
            synced.unwrap();
        }
        let listed = listing(client).await.unwrap();
        let watched = mirror.objects.values().filter(|object| !matches!(object, Object::Alert(_)));
        let stale = watched.clone().find(|object| !listed.contains(object));
        let counts = (watched.count(), listed.len());
        if stale.is_none() && counts.0 == counts.1 {
            return;
        }
        assert!(Instant::now() < deadline, "watched and listed: {counts:?}; stale: {stale:#?}");
    }
}

#[test]
fn watch_converges_after_slow_reads_failover_and_resume() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(3, 0);
    tokio::runtime::Runtime::new().unwrap().block_on(scenario(&cluster));
}

async fn scenario(cluster: &TestCluster) {
    let leader =
        until("a leader", || cluster.leader(&cluster.managers[0]), Option::is_some).unwrap();
    let survivor = &cluster.managers[(leader + 1) % 3];
    let (mut isolated, client) =
        (connect(&cluster.managers[leader]).await, connect(survivor).await);
    let mut live = Mirror::open(&client, WatchRequest::default()).await;
    // This watch is not read until the end, and its backlog exceeds the HTTP/2 window.
    let mut slow = Mirror::open(&connect(survivor).await, WatchRequest::default()).await;
    create_pending_service(&client, "big", 60, 100_000).await;
    survivor.must(&["stack", "deploy", "-f", &survivor.file("app.yml", STACK), "app"]);
    survivor.must(&["secret", "create", "key", &survivor.file("key", "1")]);
    converge(&mut live, &client).await;

    let kinds = vec![WatchKind::Config.into()];
    let request = WatchRequest { stack: "app".into(), kinds, ..Default::default() };
    let mut quiet = Mirror::open(&client, request).await;
    assert!(quiet.sync().await.unwrap()[0].reset);
    assert_eq!(quiet.objects.len(), 1);

    let mut resumed = Mirror::open(&isolated, WatchRequest::default()).await;
    resumed.sync().await.unwrap();
    let history = isolated.control.watch_history(v1::WatchHistoryRequest::default()).await;
    let mut history = history.unwrap().into_inner();
    cluster.switch.plug(u8::try_from(leader).unwrap() + 1, false);
    let key = survivor.file("key", "2");
    until(
        "a write",
        || survivor.ctl(&["secret", "update", "key", &key]),
        |output| output.code == 0,
    );
    survivor.must(&["service", "rm", "big"]);
    let failure = async {
        while history.message().await.is_ok_and(|entry| entry.is_some()) {}
        loop {
            if let Err(status) = resumed.sync().await {
                break status;
            }
        }
    };
    assert_eq!(timeout(TIMEOUT, failure).await.unwrap().code(), Code::Unavailable);

    resumed.resume(&client).await;
    for response in resumed.sync().await.unwrap() {
        assert!(!response.reset);
        assert!(response.events.iter().all(|event| event.kind() != WatchKind::Network));
    }
    for mirror in [&mut live, &mut slow, &mut resumed] {
        converge(mirror, &client).await;
    }
    let heartbeat = timeout(TIMEOUT, quiet.sync()).await.unwrap().unwrap();
    assert!(heartbeat[0].events.is_empty(), "{heartbeat:?}");

    let foreign = WatchRequest { resume_token: "other.0.1".into(), ..Default::default() };
    assert!(Mirror::open(&client, foreign).await.sync().await.unwrap()[0].reset);
}
