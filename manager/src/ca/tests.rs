use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::NodeId;
use shoal_proto::v1::control_client::ControlClient;
use shoal_proto::v1::{ClusterState, GetInfoRequest, NodeRole};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Code;
use tonic::service::Routes;
use tonic::transport::{Endpoint, Server};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::{Pem, parse_x509_pem};

use super::*;
use crate::random;

const CLUSTER: &str = "one";
const DAY: Duration = Duration::from_secs(86_400);
const NODE: NodeId = NodeId::from_bits(7);

/// A temporary manager data directory that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn new() -> Self {
        let dir = std::env::temp_dir().join(format!("shoal-ca-{:032x}", random::bits()));
        fs::create_dir(&dir).unwrap();
        Self(dir)
    }

    fn ca(&self) -> PathBuf {
        self.0.join("ca")
    }

    fn open(&self) -> Result<ClusterCa, CaError> {
        ClusterCa::open_or_create(&self.ca(), CLUSTER, SystemTime::now())
    }

    fn open_error(&self) -> CaError {
        self.open().err().expect("opening the CA should fail")
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn manager(ca: &ClusterCa) -> NodeCertificate {
    ca.issue(NODE, NodeRole::Manager, DAY, SystemTime::now()).unwrap()
}

fn expired(ca: &ClusterCa) -> NodeCertificate {
    ca.issue(NODE, NodeRole::Manager, DAY, SystemTime::now() - 10 * DAY).unwrap()
}

#[test]
fn readmission_proof_needs_the_recorded_key_and_covers_the_new_key() {
    let scratch = Scratch::new();
    let ca = ClusterCa::open_or_create(&scratch.0.join("ca"), CLUSTER, SystemTime::now()).unwrap();
    let (earlier, last) = (expired(&ca), expired(&ca));
    let recorded = session_certificate(&der(&last.cert_pem).contents).unwrap().public_key;
    let (new_key, other_key) = (NodeKey::generate().unwrap(), NodeKey::generate().unwrap());

    let proof = last.readmission_proof(&new_key).unwrap();
    assert!(is_signed_by(&recorded, new_key.request_pem(), &proof));
    assert!(!is_signed_by(&recorded, other_key.request_pem(), &proof));

    let stolen = earlier.readmission_proof(&new_key).unwrap();
    assert!(!is_signed_by(&recorded, new_key.request_pem(), &stolen));
}

fn der(pem: &str) -> Pem {
    parse_x509_pem(pem.as_bytes()).unwrap().1
}

/// Returns whether a mutual TLS request from `client` to `server` succeeds.
async fn reaches(server: &NodeCertificate, client: &NodeCertificate) -> bool {
    // Fails harmlessly if another test already installed the provider.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(server.server_config().unwrap()));
    let connections = TcpListenerStream::new(listener).then(move |connection| {
        let acceptor = acceptor.clone();
        async move { acceptor.accept(connection?).await }
    });
    let serving = Server::builder().add_routes(Routes::default()).serve_with_incoming(connections);
    let serving = tokio::spawn(serving);
    let endpoint = Endpoint::from_shared(format!("https://{address}"))
        .unwrap()
        .tls_config(client.client_config())
        .unwrap();
    let request = async {
        let channel = endpoint.connect().await.ok()?;
        ControlClient::new(channel).get_info(GetInfoRequest::default()).await.err()
    };
    let answer = tokio::time::timeout(Duration::from_secs(10), request).await;
    serving.abort();
    // The server has no services, so `Unimplemented` proves that the handshake succeeded.
    answer
        .expect("the request should not time out")
        .is_some_and(|status| status.code() == Code::Unimplemented)
}

#[tokio::test]
async fn nodes_of_one_root_accept_each_other() {
    let scratch = Scratch::new();
    let ca = scratch.open().unwrap();
    let worker = ca.issue(NODE, NodeRole::Worker, DAY, SystemTime::now()).unwrap();
    assert!(reaches(&manager(&ca), &manager(&ca)).await);
    assert!(reaches(&manager(&ca), &worker).await);
    assert!(!reaches(&worker, &manager(&ca)).await, "a worker posed as a manager");
}

#[tokio::test]
async fn another_root_is_refused_by_both_ends() {
    let (ours, theirs) = (Scratch::new(), Scratch::new());
    let (ours, theirs) = (ours.open().unwrap(), theirs.open().unwrap());
    let mut foreign = manager(&theirs);
    assert!(!reaches(&manager(&ours), &foreign).await);
    // Even if the foreign node trusts our root, we do not trust its root.
    foreign.roots_pem = manager(&ours).roots_pem;
    assert!(!reaches(&manager(&ours), &foreign).await);
    assert!(!reaches(&foreign, &manager(&ours)).await);
}

#[tokio::test]
async fn expired_certificates_are_refused_by_both_ends() {
    let scratch = Scratch::new();
    let ca = scratch.open().unwrap();
    assert!(!reaches(&manager(&ca), &expired(&ca)).await);
    assert!(!reaches(&expired(&ca), &manager(&ca)).await);
}

#[test]
fn reopening_keeps_root() {
    let scratch = Scratch::new();
    let first = scratch.open().unwrap().roots_pem;
    assert_eq!(scratch.open().unwrap().roots_pem, first);
}

#[test]
fn missing_root_file_is_not_regenerated() {
    for (gone, left) in [(ROOT_KEY, ROOT_CERT), (ROOT_CERT, ROOT_KEY)] {
        let scratch = Scratch::new();
        scratch.open().unwrap();
        let kept = fs::read(scratch.ca().join(left)).unwrap();
        fs::remove_file(scratch.ca().join(gone)).unwrap();
        let error = scratch.open_error();
        assert!(
            matches!(&error, CaError::Missing { missing, .. } if missing.ends_with(gone)),
            "{error}"
        );
        assert_eq!(fs::read(scratch.ca().join(left)).unwrap(), kept);
        assert!(!scratch.ca().join(gone).exists());
    }
}

#[test]
fn a_cluster_with_data_gets_no_new_root() {
    let scratch = Scratch::new();
    fs::create_dir_all(scratch.0.join("raft/log")).unwrap();
    let error = scratch.open_error();
    assert!(matches!(&error, CaError::Missing { there, .. } if there.ends_with("raft")), "{error}");
    assert!(!scratch.ca().exists());

    let scratch = Scratch::new();
    manager(&scratch.open().unwrap()).store(&scratch.ca(), None).unwrap();
    fs::remove_file(scratch.ca().join(ROOT_KEY)).unwrap();
    fs::remove_file(scratch.ca().join(ROOT_CERT)).unwrap();
    assert!(matches!(scratch.open_error(), CaError::Missing { .. }));
}

#[test]
fn interrupted_root_creation_is_retried() {
    let scratch = Scratch::new();
    fs::create_dir(scratch.0.join("ca.partial")).unwrap();
    fs::write(scratch.0.join("ca.partial").join(ROOT_CERT), "half").unwrap();
    scratch.open().unwrap();
    assert!(!scratch.0.join("ca.partial").exists());
}

#[test]
fn a_key_of_another_root_is_an_error() {
    let (ours, theirs) = (Scratch::new(), Scratch::new());
    ours.open().unwrap();
    theirs.open().unwrap();
    fs::copy(theirs.ca().join(ROOT_KEY), ours.ca().join(ROOT_KEY)).unwrap();
    assert!(matches!(ours.open_error(), CaError::KeyMismatch { .. }));
}

#[test]
fn a_root_of_another_cluster_is_an_error() {
    let scratch = Scratch::new();
    scratch.open().unwrap();
    let error = ClusterCa::open_or_create(&scratch.ca(), "two", SystemTime::now()).err().unwrap();
    assert!(
        matches!(&error, CaError::OtherCluster { found, wanted, .. }
            if found == CLUSTER && wanted == "two"),
        "{error}"
    );
}

#[test]
fn files_have_owner_only_permissions() {
    let scratch = Scratch::new();
    manager(&scratch.open().unwrap()).store(&scratch.ca(), None).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&scratch.ca()), 0o700);
    for file in [ROOT_KEY, ROOT_CERT, "node.pem"] {
        assert_eq!(mode(&scratch.ca().join(file)), 0o600, "{file}");
    }
}

#[tokio::test]
async fn stored_certificate_round_trips() {
    let scratch = Scratch::new();
    let ca = scratch.open().unwrap();
    assert!(NodeCertificate::load(&scratch.ca(), CLUSTER, None).unwrap().is_none());
    let issued = manager(&ca);
    expired(&ca).store(&scratch.ca(), None).unwrap();
    issued.store(&scratch.ca(), None).unwrap();
    let loaded = NodeCertificate::load(&scratch.ca(), CLUSTER, None).unwrap().unwrap();
    assert_eq!(loaded.identity(), issued.identity());
    let seconds = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    assert_eq!(seconds(loaded.issued_at), seconds(issued.issued_at));
    assert_eq!(seconds(loaded.expires_at()), seconds(issued.expires_at()));
    assert!(reaches(&loaded, &issued).await);
    assert!(reaches(&issued, &loaded).await);
}

#[test]
fn stored_certificate_must_match_key_and_cluster() {
    let scratch = Scratch::new();
    let ca = scratch.open().unwrap();
    let mut certificate = manager(&ca);
    certificate.store(&scratch.ca(), None).unwrap();
    let load = |cluster| NodeCertificate::load(&scratch.ca(), cluster, None).err().unwrap();
    assert!(matches!(load("two"), CaError::OtherCluster { .. }));

    certificate.key_pem = manager(&ca).key_pem;
    certificate.store(&scratch.ca(), None).unwrap();
    assert!(matches!(load(CLUSTER), CaError::KeyMismatch { .. }));

    fs::write(scratch.ca().join("node.pem"), "").unwrap();
    assert!(matches!(load(CLUSTER), CaError::Damaged { .. }));
}

#[test]
fn a_certificate_is_renewed_after_half_to_four_fifths_of_its_life() {
    let scratch = Scratch::new();
    let now = SystemTime::now();
    let certificate = scratch.open().unwrap().issue(NODE, NodeRole::Worker, 10 * DAY, now).unwrap();
    let after = |jitter| certificate.renew_at(jitter).duration_since(now).unwrap().as_secs_f64();
    let days = |count: f64| count * DAY.as_secs_f64();
    assert!((after(0) - days(5.0)).abs() < 1.0);
    assert!((after(u32::MAX) - days(8.0)).abs() < 1.0);
    assert!(after(0) < after(1 << 30) && after(1 << 30) < after(1 << 31));
}

#[tokio::test]
async fn certificate_from_fast_clock_is_accepted_and_renewed_immediately() {
    let scratch = Scratch::new();
    let ca = scratch.open().unwrap();
    let now = SystemTime::now();
    let issue = |ahead: Duration| ca.issue(NODE, NodeRole::Manager, 90 * DAY, now + ahead).unwrap();
    let ahead = issue(80 * DAY);
    assert!(reaches(&ahead, &manager(&ca)).await && reaches(&manager(&ca), &ahead).await);
    ahead.store(&scratch.ca(), None).unwrap();
    let loaded = NodeCertificate::load(&scratch.ca(), CLUSTER, None).unwrap().unwrap();
    for (certificate, is_good, is_due) in [
        (&ahead, true, true),
        (&loaded, true, true),
        (&issue(100 * DAY), false, true),
        (&issue(Duration::ZERO), true, false),
        // This is within the tolerated clock skew.
        (&issue(CLOCK_SKEW / 2), true, false),
    ] {
        let is = (certificate.is_valid(now), certificate.renew_in(0, now).is_zero());
        assert_eq!(is, (is_good, is_due));
    }
    assert!(!expired(&ca).is_valid(now));
}

#[test]
fn a_certificate_names_its_node_in_subject_and_dns_names() {
    let scratch = Scratch::new();
    let issued = manager(&scratch.open().unwrap());
    let block = der(&issued.cert_pem);
    assert_eq!(NodeIdentity::from_der(&block.contents).unwrap(), *issued.identity());
    let certificate = block.parse_x509().unwrap();
    let names = certificate.subject_alternative_name().unwrap().unwrap();
    let names: Vec<&str> = names
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        })
        .collect();
    assert_eq!(names, [MANAGER_NAME, node_name(NODE).as_str()]);
}

/// Returns the cluster state at each phase of a root CA rotation.
fn rotation() -> [ClusterState; 3] {
    let root = || Some(ClusterCa::generate_root(CLUSTER, SystemTime::now()).unwrap());
    let before = ClusterState { id: CLUSTER.to_owned(), root: root(), ..Default::default() };
    let trusted = ClusterState { next_root: root(), ..before.clone() };
    let issues = ClusterState { next_root_issues: true, ..trusted.clone() };
    let after = ClusterState { root: issues.next_root.clone(), ..before.clone() };
    let [trusted, issues] = [trusted, issues];
    assert_ne!(before.root, after.root);
    [trusted, issues, after]
}

#[tokio::test]
async fn adjacent_rotation_phases_accept_each_other() {
    let certificates = rotation().map(|state| manager(&ClusterCa::from_state(&state).unwrap()));
    let [trusted, issues, after] = &certificates;
    for (a, b) in [(trusted, issues), (issues, after), (trusted, trusted), (after, after)] {
        assert!(reaches(a, b).await && reaches(b, a).await);
    }
    assert!(!reaches(after, trusted).await, "the old root must be untrusted after the rotation");
    let token =
        JoinToken::new(ClusterCa::from_state(&rotation()[0]).unwrap().root_pem(), "abc").unwrap();
    assert!(token.root(&after.roots_pem).is_err());
}

#[test]
fn token_trusts_only_pinned_root() {
    let root = || ClusterCa::generate_root(CLUSTER, SystemTime::now()).unwrap().cert_pem;
    let (own, impostors) = (root(), root());
    let token = JoinToken::new(&own, "abc").unwrap();
    for shown in [format!("{own}{impostors}"), format!("{impostors}{own}")] {
        assert_eq!(ca_digests(&token.root(&shown).unwrap()), ca_digests(&own));
    }
}

#[test]
fn custom_root_must_be_unexpired_ca_with_matching_key() {
    let now = SystemTime::now();
    let good = ClusterCa::generate_root(CLUSTER, now).unwrap();
    ClusterCa::check_root(&good, now).unwrap();
    let other = ClusterCa::generate_root(CLUSTER, now).unwrap();
    let mixed = RootCa { cert_pem: good.cert_pem.clone(), key_pem: other.key_pem };
    assert!(matches!(ClusterCa::check_root(&mixed, now), Err(CaError::Root(_))));
    let scratch = Scratch::new();
    let leaf = manager(&scratch.open().unwrap());
    let leaf = RootCa { cert_pem: leaf.cert_pem, key_pem: leaf.key_pem };
    assert!(matches!(ClusterCa::check_root(&leaf, now), Err(CaError::Root(_))));
    let late = now + 2 * ROOT_VALIDITY;
    assert!(matches!(ClusterCa::check_root(&good, late), Err(CaError::Root(_))));
}
