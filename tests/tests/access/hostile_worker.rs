//! A compromised worker that answers the managers' calls with malformed responses.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt as _, Empty};
use shoal_manager::ca::NodeCertificate;
use shoal_rpc::client::Transport;
use shoal_rpc::listener::{Connection, Limits, Protocol, TlsSource, incoming, serve};
use shoal_tests::{TestCluster, serial_guard, skip};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tonic::body::Body;

use super::node_port::certificate;

const LIMITS: Limits = Limits::new(Protocol::Grpc);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
const STACK: &str = "
services:
  web:
    image: busybox
    command: sleep 1000
    stop_signal: SIGKILL
    deploy: {placement: {constraints: [node.role == manager]}}
";

struct WorkerTls(TlsAcceptor);

impl TlsSource for WorkerTls {
    async fn current(&mut self) -> Option<TlsAcceptor> {
        Some(self.0.clone())
    }
}

fn malformed_response(is_in_trailers: bool) -> Response<Body> {
    let mut status = HeaderMap::new();
    status.insert("grpc-status", HeaderValue::from_static("13"));
    status.insert("grpc-status-details-bin", HeaderValue::from_static("!"));

    if is_in_trailers {
        return Response::new(Body::new(Empty::new().with_trailers(ready(Some(Ok(status))))));
    }
    let mut response = Response::new(Body::empty());
    *response.headers_mut() = status;
    response
}

/// Answers every call on `listener` with the worker's certificate and a malformed status.
async fn impersonate(listener: TcpListener, worker: NodeCertificate, in_trailers: Arc<AtomicBool>) {
    let tls = WorkerTls(Arc::new(worker.server_config().unwrap()).into());
    let handler = Transport::from_fn(move |_| {
        ready(Ok(malformed_response(in_trailers.load(Ordering::Relaxed))))
    });

    let mut connections = incoming(listener, tls, HANDSHAKE_TIMEOUT);
    while let Some((stream, _)) = connections.recv().await {
        tokio::spawn(serve(Connection::new(stream), &LIMITS, handler.clone(), None));
    }
}

#[test]
fn malformed_responses_of_a_worker_fail_only_the_calls_to_it() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 1);
    // Managers do not call a node that is down.
    cluster.managers[0].must(&["cluster", "update", "--node-down-after", "10m"]);
    cluster.managers[0].must(&["volume", "create", "intact"]);
    let stolen = certificate(&cluster.workers[0], false);
    cluster.workers[0].kill("-9");

    let (managers, host) = (&cluster.managers, &cluster.workers[0].host);
    let listener = host.block_on(async || std::net::TcpListener::bind("0.0.0.0:2377").unwrap());
    listener.set_nonblocking(true).unwrap();
    let in_trailers = Arc::new(AtomicBool::new(false));

    std::thread::scope(|scope| {
        // Dropping the sender stops the server, also if an assertion fails.
        let (_running, stopped) = oneshot::channel::<()>();
        let mode = Arc::clone(&in_trailers);
        scope.spawn(move || {
            host.block_on(async move || {
                tokio::spawn(impersonate(TcpListener::from_std(listener).unwrap(), stolen, mode));
                let _ = stopped.await;
            });
        });

        for is_in_trailers in [false, true] {
            in_trailers.store(is_in_trailers, Ordering::Relaxed);
            for manager in managers {
                let listed = manager.expect_exit(0, &["volume", "ls", "--all-nodes"]);
                let warning = "node w1; showing its last report (the peer sent a malformed gRPC";
                assert!(listed.stderr.contains(warning), "{listed:#?}");
                assert!(listed.stdout.contains("intact"), "{listed:#?}");
            }
        }

        let file = managers[1].file("other.yml", STACK);
        managers[1].must(&["stack", "deploy", "-f", &file, "other", "--timeout", "60s"]);
        assert_eq!(managers[1].running("other").len(), 1);
    });

    // Nothing restarts the agents of a test, so those that respond have run throughout.
    for manager in managers {
        manager.must(&["node", "ls"]);
        assert!(!manager.log().contains(" panicked at "), "{}", manager.log());
    }
}
