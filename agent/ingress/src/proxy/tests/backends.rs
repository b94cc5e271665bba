//! TLS to tasks, and tasks that do not answer.

use rustls::pki_types::PrivatePkcs8KeyDer;
use shoal_proto::v1::{BackendTls, PayloadReference};

use super::*;
use crate::TlsClient;

/// Starts a TLS server with a self-signed certificate for a.test that expires in `year`. Returns
/// the port and the certificate.
async fn tls_task(year: i32) -> (u16, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["a.test".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    let certificate = params.self_signed(&key).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.into())
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind((FIRST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(&b"h2"[..]);
            let name: &'static str = if is_http2 { "h2" } else { "h1" };
            let service = hyper::service::service_fn(move |request| task(name, request));
            let builder = auto::Builder::new(TokioExecutor::new());
            tokio::spawn(
                builder.serve_connection_with_upgrades(TokioIo::new(stream), service).into_owned(),
            );
        }
    });
    (port, certificate.pem())
}

fn tls_route(path: &str, port: u16, name: &str, ca: Option<&str>) -> Route {
    let spec = BackendTls {
        unverified: ca.is_none(),
        ca: ca.map(|_| PayloadReference::default()),
        server_name: name.to_owned(),
    };
    let files = BTreeMap::from_iter(ca.map(|pem| (String::new(), pem.to_owned())));
    Route { port, backend_tls: Some(TlsClient::new(&spec, "a.test", &files).into()), ..route(path) }
}

async fn start(routes: Vec<Route>) -> Fixture {
    let fixture = Fixture::start([route("/")]).await;
    fixture.proxy.apply(Change::Routes { host: "a.test".to_owned(), routes }).unwrap();
    fixture
}

#[tokio::test]
async fn each_route_verifies_its_own_connections() {
    use crate::backend_tls::TlsFailure::{Expired, NameMismatch, Untrusted};
    let ((port, ca), (old_port, old_ca)) = (tls_task(2200).await, tls_task(2000).await);
    let proxy = start(vec![
        tls_route("/", port, "", None),
        Route { http2: true, ..tls_route("/h2", port, "", Some(&ca)) },
        tls_route("/name", port, "b.test", Some(&ca)),
        tls_route("/other", port, "", Some(&old_ca)),
        tls_route("/missing", port, "", Some("")),
        tls_route("/old", old_port, "", Some(&old_ca)),
    ])
    .await;
    has(&proxy.get("/h2").await, "task=h2 HTTP/2.0 https://a.test/h2");
    for (path, failure) in
        [("/name", NameMismatch), ("/other", Untrusted), ("/missing", Untrusted), ("/old", Expired)]
    {
        has(&proxy.get("/").await, "task=h1 HTTP/1.1");
        has(&proxy.get(path).await, " 502 ");
        let stats = proxy.proxy.stats().into_iter().find(|route| route.path == path).unwrap();
        assert_eq!(stats.outcomes[0].tls_failures[failure as usize], 1, "{stats:?}");
    }
    let upgrade = "GET /socket HTTP/1.1\nHost: a.test\nConnection: Upgrade\nUpgrade: websocket\n\n";
    let mut socket = proxy.open(upgrade).await;
    read_until(&mut socket, "\r\n\r\n").await;
    socket.write_all(b"ping").await.unwrap();
    read_until(&mut socket, "ping").await;
}

#[tokio::test]
async fn full_accept_queue_delays_a_request_beyond_the_hold_timeout() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let listener = socket.listen(0).unwrap();
    let address = listener.local_addr().unwrap();
    let _queued = TcpStream::connect(address).await.unwrap();
    let (port, hold_timeout) = (address.port(), Some(Duration::ZERO));
    let proxy = start(vec![Route { port, hold_timeout, ..route("/") }]).await;
    // An alternative shortens the connect timeout.
    proxy.set_tasks(&[FIRST, DEAD]);
    let balancer = proxy.proxy.0.state.read().services["web"].clone();
    let probed = Route { port, ..Route::default() };
    let started = tokio::time::Instant::now();
    tokio::spawn(async move {
        let targets = super::super::endpoint::Targets { route: &probed, is_http2: false };
        while balancer.has_untried(targets, started) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        listener.accept().await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
    });
    has(&proxy.request("POST /", "\n").await, " 200 ");
}
