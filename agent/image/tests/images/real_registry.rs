//! Tests against a real registry (Debian's `docker-registry`), over plain HTTP and TLS.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use reqwest::StatusCode;
use shoal_image::{
    ClientCertificate, Digest, HostConfig, ImageError, RegistryConfig, RegistryError,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::image_fixtures::{
    INDEX, LayerCompression, MANIFEST, TestImage, big, image, image_for, index, layer,
};
use crate::{Store, read, skip_without_root};

const BINARY: &str = "docker-registry";

/// A registry process with its own temporary directory.
pub(crate) struct Registry {
    child: Child,
    dir: TempDir,
    pub(crate) port: u16,
    scheme: &'static str,
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Registry {
    pub(crate) async fn start(tls: bool) -> Self {
        Self::start_with(tls, "", "").await
    }

    /// Starts a TLS registry that requires a client certificate signed by its CA.
    async fn start_with_mtls() -> Self {
        Self::start_with(true, ", clientcas: [ca.crt]", "").await
    }

    /// Starts a TLS registry with the given `auth` configuration section.
    pub(crate) async fn start_with_auth(auth: &str) -> Self {
        Self::start_with(true, "", &format!("auth: {auth}\n")).await
    }

    /// Returns a client configuration that trusts this registry's CA.
    pub(crate) fn client_config(&self) -> RegistryConfig {
        let ca_files = vec![self.dir.path().join("ca.crt")];
        let mut config = RegistryConfig::default();
        config.hosts.insert(self.host(), HostConfig { ca_files, ..HostConfig::default() });
        config
    }

    async fn start_with(tls: bool, more: &str, auth: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // The registry cannot pick a port itself, so find one that is currently free.
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let root = dir.path();
        let mut config = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp:\n  addr: 127.0.0.1:{port}\n",
            root.join("data").display(),
        );
        if tls {
            write_certificates(root);
            let (certificate, key) = (root.join("server.crt"), root.join("server.key"));
            config += &format!(
                "  tls: {{certificate: {}, key: {}{more}}}\n",
                certificate.display(),
                key.display()
            );
        }
        let file = root.join("config.yml");
        fs::write(&file, config + auth).unwrap();
        let log = fs::File::create(root.join("log")).unwrap();
        let child = Command::new(shoal_prereq::program(BINARY))
            .current_dir(root)
            .args(["serve".as_ref(), file.as_os_str()])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let scheme = if tls { "https" } else { "http" };
        let registry = Self { child, dir, port, scheme };
        let listens = || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok();
        crate::wait(listens, || read(log_path(&registry))).await;
        registry
    }

    /// Returns the image reference `localhost:PORT/NAME`.
    pub(crate) fn name(&self, name: &str) -> String {
        format!("localhost:{}/{name}", self.port)
    }

    pub(crate) fn host(&self) -> String {
        format!("localhost:{}", self.port)
    }

    fn client(&self) -> reqwest::Client {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut builder = reqwest::Client::builder().no_proxy();
        if self.scheme == "https" {
            let pem = fs::read(self.dir.path().join("ca.crt")).unwrap();
            builder = builder.add_root_certificate(reqwest::Certificate::from_pem(&pem).unwrap());
        }
        builder.build().unwrap()
    }

    /// Pushes an image as described in distribution-spec, "Pushing a blob monolithically".
    async fn push(&self, repository: &str, tag: &str, built: &TestImage) {
        let client = self.client();
        let base = format!("{}://localhost:{}", self.scheme, self.port);
        for blob in built.blobs() {
            let url = format!("{base}/v2/{repository}/blobs/uploads/");
            let response = client.post(url).send().await.unwrap();
            assert_eq!(response.status(), StatusCode::ACCEPTED);
            let location = response.headers()["location"].to_str().unwrap().to_owned();
            let mut url = response.url().join(&location).unwrap();
            url.query_pairs_mut().append_pair("digest", Digest::of(blob).as_str());
            let response = client.put(url).body(blob.clone()).send().await.unwrap();
            assert_eq!(response.status(), StatusCode::CREATED);
        }
        self.manifest(repository, tag, MANIFEST, &built.manifest).await;
    }

    async fn manifest(&self, repository: &str, tag: &str, kind: &str, manifest: &[u8]) {
        let url =
            format!("{}://localhost:{}/v2/{repository}/manifests/{tag}", self.scheme, self.port);
        let request = self.client().put(url).header("content-type", kind).body(manifest.to_vec());
        let response = request.send().await.unwrap();
        let status = response.status();
        assert_eq!(status, StatusCode::CREATED, "{}", response.text().await.unwrap());
    }
}

fn log_path(registry: &Registry) -> std::path::PathBuf {
    registry.dir.path().join("log")
}

/// Writes a CA certificate, a server certificate for localhost and a client certificate.
fn write_certificates(dir: &Path) {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    let authority_key = KeyPair::generate().unwrap();
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority_certificate = authority.self_signed(&authority_key).unwrap();
    let issuer = Issuer::new(authority, authority_key);
    let key = KeyPair::generate().unwrap();
    let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let certificate = CertificateParams::new(names).unwrap().signed_by(&key, &issuer).unwrap();
    fs::write(dir.join("ca.crt"), authority_certificate.pem()).unwrap();
    fs::write(dir.join("server.crt"), certificate.pem()).unwrap();
    fs::write(dir.join("server.key"), key.serialize_pem()).unwrap();
    let node_key = KeyPair::generate().unwrap();
    let node = CertificateParams::new(Vec::new()).unwrap().signed_by(&node_key, &issuer).unwrap();
    fs::write(dir.join("node.crt"), node.pem()).unwrap();
    fs::write(dir.join("node.key"), node_key.serialize_pem()).unwrap();
}

pub(crate) fn skip_without_registry() -> bool {
    skip_without_root() || shoal_prereq::lacks_program(BINARY)
}

#[tokio::test]
async fn pulls_by_tag_and_digest_over_plain_http() {
    if skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let base = layer(&[("etc/", ""), ("etc/base", "x")], LayerCompression::Gzip);
    let built = image(&[
        base.clone(),
        big(5, 2 << 20),
        layer(&[("etc/.wh.base", "")], LayerCompression::Zstd),
    ]);
    let arm = image_for("arm64", &[layer(&[("arm", "x")], LayerCompression::Gzip)]);
    registry.push("team/app", "1.0", &built).await;
    registry.push("team/app", "arm", &arm).await;
    let both = index(&[("amd64", &built), ("arm64", &arm)]);
    registry.manifest("team/app", "both", INDEX, &both).await;
    for name in ["team/app:1.0", &format!("team/app@{}", built.digest()), "team/app:both"] {
        let image = store.pull(&registry.name(name)).await.unwrap();
        assert_eq!(image.id, built.id(), "{name}");
        let layers = store.layers(&image).await;
        assert_eq!(read(layers[2].join("etc/base")), "x");
        assert_eq!(read(layers[1].join("big")).len(), 2 << 20);
    }
    assert_eq!(store.count("layers"), 3);
    for name in ["team/app:none", "team/none:1.0", &format!("team/app@{}", Digest::of(b"none"))] {
        let error = store.pull(&registry.name(name)).await.unwrap_err();
        assert!(
            matches!(error, ImageError::Registry(RegistryError::NotFound { .. })),
            "{name}: {error}"
        );
    }
}

#[tokio::test]
async fn unknown_ca_error_names_certificate_path() {
    if skip_without_registry() {
        return;
    }
    let registry = Registry::start(true).await;
    let built = image(&[layer(&[("a", "x")], LayerCompression::Gzip)]);
    registry.push("app", "1", &built).await;
    let name = registry.name("app:1");

    let certs = tempfile::tempdir().unwrap();
    let config =
        RegistryConfig { certs_dir: Some(certs.path().to_owned()), ..RegistryConfig::default() };
    let store = Store::with(config.clone()).await;
    let error = store.pull(&name).await.unwrap_err();
    let location = certs.path().join(registry.host()).join("ca.crt");
    assert!(
        matches!(&error, ImageError::Registry(RegistryError::UnknownAuthority { put_at: Some(path), .. }) if *path == location),
        "{error}"
    );

    // The certificate takes effect without a restart.
    fs::create_dir(location.parent().unwrap()).unwrap();
    fs::copy(registry.dir.path().join("ca.crt"), &location).unwrap();
    assert_eq!(store.pull(&name).await.unwrap().id, built.id());

    let host = HostConfig { ca_files: vec![location.clone()], ..HostConfig::default() };
    let mut config = RegistryConfig::default();
    config.hosts.insert(registry.host(), host);
    assert_eq!(Store::with(config).await.pull(&name).await.unwrap().id, built.id());

    fs::write(&location, "no certificate").unwrap();
    let error = Store::with(RegistryConfig {
        certs_dir: Some(certs.path().to_owned()),
        ..RegistryConfig::default()
    })
    .await
    .pull(&name)
    .await
    .unwrap_err();
    assert!(error.to_string().contains("no PEM certificate"), "{error}");
}

#[tokio::test]
async fn authenticates_with_client_certificate() {
    if skip_without_registry() {
        return;
    }
    let registry = Registry::start_with_mtls().await;
    let file = |name: &str| registry.dir.path().join(name);
    let pull = async |certificate| {
        let host =
            HostConfig { ca_files: vec![file("ca.crt")], certificate, ..HostConfig::default() };
        let mut config = RegistryConfig::default();
        config.hosts.insert(registry.host(), host);
        Store::with(config).await.pull(&registry.name("none:1")).await.unwrap_err()
    };
    let anonymous = pull(None).await;
    assert!(
        !matches!(anonymous, ImageError::Registry(RegistryError::NotFound { .. })),
        "{anonymous}"
    );
    let own = ClientCertificate { certificate: file("node.crt"), key: file("node.key") };
    let authenticated = pull(Some(own)).await;
    assert!(
        matches!(authenticated, ImageError::Registry(RegistryError::NotFound { .. })),
        "{authenticated}"
    );
}

/// Starts a proxy to the registry that truncates the first long response and corrupts a byte of the
/// second. Counts long responses in `long_responses` and returns the proxy's port.
async fn start_faulty_proxy(to: u16, long_responses: Arc<AtomicUsize>) -> u16 {
    const FAULT_OFFSET: usize = 300_000;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let long_responses = Arc::clone(&long_responses);
            tokio::spawn(async move {
                let registry = tokio::net::TcpStream::connect(("127.0.0.1", to)).await.unwrap();
                let ((mut from, mut back), (mut responses, mut on)) =
                    (client.into_split(), registry.into_split());
                let forward_responses = async {
                    let (mut buffer, mut passed) = (vec![0; 64 << 10], 0);
                    while let Ok(length @ 1..) = responses.read(&mut buffer).await {
                        let is_due = passed <= FAULT_OFFSET && passed + length > FAULT_OFFSET;
                        passed += length;
                        match is_due.then(|| long_responses.fetch_add(1, Ordering::SeqCst)) {
                            Some(0) => return,
                            Some(1) => buffer[0] ^= 1,
                            _ => {}
                        }
                        if back.write_all(&buffer[..length]).await.is_err() {
                            return;
                        }
                    }
                };
                tokio::select! {
                    () = forward_responses => {}
                    _ = tokio::io::copy(&mut from, &mut on) => {}
                }
            });
        }
    });
    port
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_and_corrupt_responses_do_not_corrupt_store() {
    if skip_without_registry() {
        return;
    }
    let (registry, store) = (Registry::start(false).await, Store::new().await);
    let built = image(&[big(5, 2 << 20)]);
    registry.push("app", "1", &built).await;
    let long_responses = Arc::new(AtomicUsize::new(0));
    let name = format!(
        "localhost:{}/app:1",
        start_faulty_proxy(registry.port, Arc::clone(&long_responses)).await
    );
    // The first pull resumes after the truncation and then fails on the corrupt byte.
    store.pull(&name).await.unwrap_err();
    assert_eq!(store.count("layers"), 0);
    assert_eq!(store.pull(&name).await.unwrap().id, built.id());
    assert!(long_responses.load(Ordering::SeqCst) >= 2);
    assert_eq!(store.store.verify(None).await.unwrap(), []);
}
