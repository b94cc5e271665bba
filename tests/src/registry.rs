//! Runs a real registry (Debian's docker-registry) on a test host. Images are written directly into
//! its storage directory, in the layout of distribution's filesystem driver.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::{Host, until};

const ADDRESS: &str = "127.0.0.1:5998";
/// The bcrypt hash of the password `pass`.
const PASSWORD_HASH: &str = "$2b$05$abcdefghijklmnopqrstuuZFBUbfXoM8LFiPx8LYlO/sXZB/Cwk3K";

/// A test registry. Dropping it stops the server and deletes its images.
pub struct Registry {
    dir: tempfile::TempDir,
    children: Vec<Child>,
}

struct Blob {
    digest: String,
    size: u64,
}

impl Registry {
    /// Returns whether docker-registry is installed.
    #[must_use]
    pub fn is_installed() -> bool {
        Path::new(&shoal_prereq::program("docker-registry")).is_absolute()
    }

    /// Creates the storage directory without starting a server.
    #[must_use]
    pub fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("shoal-registry-").tempdir().unwrap();
        Self { dir, children: Vec::new() }
    }

    /// Starts a plain HTTP server at [`Self::address`] on `host`.
    pub fn serve(&mut self, host: &Host) {
        self.start(host, ADDRESS, "", "http");
    }

    /// Starts a plain HTTP server that other hosts can reach and returns its address.
    pub fn serve_external(&mut self, host: &Host) -> String {
        let address = format!("{}:5998", host.address());
        self.start(host, &address, "", "http");
        address
    }

    /// Starts a server that requires the user `ann` with the password `pass`.
    pub fn serve_with_auth(&mut self, host: &Host) {
        let users = self.dir.path().join("users");
        fs::write(&users, format!("ann:{PASSWORD_HASH}\n")).unwrap();
        let auth = format!("}}\nauth: {{htpasswd: {{realm: test, path: {}}}", users.display());
        self.start(host, ADDRESS, &auth, "http");
    }

    /// Starts a TLS server and returns the path of its CA certificate.
    pub fn serve_tls(&mut self, host: &Host) -> PathBuf {
        let path = |name: &str| self.dir.path().join(name).display().to_string();
        let script = format!(
            "cd {} && openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=test-ca \
             -keyout ca.key -out ca.crt && openssl req -newkey rsa:2048 -nodes -subj /CN=registry \
             -keyout server.key -out server.csr && echo subjectAltName=IP:127.0.0.1 >ext && \
             openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 2 \
             -extfile ext -out server.crt",
            self.dir.path().display()
        );
        let openssl = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert!(openssl.status.success(), "{}", String::from_utf8_lossy(&openssl.stderr));
        let tls =
            format!(", tls: {{certificate: {}, key: {}}}", path("server.crt"), path("server.key"));
        self.start(host, ADDRESS, &tls, "https");
        self.dir.path().join("ca.crt")
    }

    fn start(&mut self, host: &Host, address: &str, tls: &str, scheme: &str) {
        let config = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: {address}{tls}}}\n",
            self.data().display(),
        );
        let file = self.dir.path().join("config.yml");
        fs::write(&file, config).unwrap();
        let log = fs::File::create(self.dir.path().join("log")).unwrap();
        let child = host
            .command(&shoal_prereq::program("docker-registry"))
            .arg("serve")
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(fs::File::create(self.dir.path().join("requests")).unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.children.push(child);
        let url = format!("{scheme}://{address}/v2/");
        until(
            "the registry responds",
            || host.run("curl", &["-sSk", &url]),
            |text| !text.is_empty(),
        );
    }

    /// Suspends or resumes the server processes.
    pub fn pause(&self, is_paused: bool) {
        for child in &self.children {
            let signal = if is_paused { "-STOP" } else { "-CONT" };
            assert!(
                Command::new("kill")
                    .args([signal, &child.id().to_string()])
                    .status()
                    .unwrap()
                    .success()
            );
        }
    }

    /// Kills the server processes without a graceful shutdown.
    pub fn stop(&mut self) {
        for mut child in self.children.drain(..) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    #[must_use]
    pub fn address(&self) -> &'static str {
        ADDRESS
    }

    /// Returns a directory for staging files before they are added to the registry.
    #[must_use]
    pub fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// Creates an image from tar archives, which are compressed and moved into the registry.
    /// `config` is the image's runtime config (Cmd, Env, Healthcheck). Returns the manifest digest.
    #[must_use]
    pub fn put(&self, name: &str, tag: &str, layers: &[PathBuf], config: &Value) -> String {
        let store = self.data().join("docker/registry/v2");
        let repository = store.join("repositories").join(name);
        let pack = |layer: &PathBuf| {
            let diff_id = digest(layer);
            // Only the large layers of the benchmarks need Docker's slower compression level.
            let level = if fs::metadata(layer).unwrap().len() > 4 << 20 { "-6" } else { "-1" };
            let status = Command::new("gzip").args([level, "-n"]).arg(layer).status().unwrap();
            assert!(status.success());
            let blob = put(&store, &repository, &layer.with_extension("tar.gz"));
            let kind = "application/vnd.docker.image.rootfs.diff.tar.gzip";
            (diff_id, json!({"mediaType": kind, "digest": blob.digest, "size": blob.size}))
        };
        // Compress in parallel, because large layers are slow.
        let (diff_ids, blobs): (Vec<String>, Vec<Value>) = std::thread::scope(|scope| {
            let packing: Vec<_> =
                layers.iter().map(|layer| scope.spawn(move || pack(layer))).collect();
            packing.into_iter().map(|packed| packed.join().unwrap()).unzip()
        });
        let architecture = if std::env::consts::ARCH == "aarch64" { "arm64" } else { "amd64" };
        let configuration = json!({
            "architecture": architecture,
            "os": "linux",
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
        });
        let file = self.dir.path().join("document");
        fs::write(&file, configuration.to_string()).unwrap();
        let configuration = put(&store, &repository, &file);
        let kind = "application/vnd.docker.distribution.manifest.v2+json";
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": kind,
            "config": {
                "mediaType": "application/vnd.docker.container.image.v1+json",
                "digest": configuration.digest,
                "size": configuration.size,
            },
            "layers": blobs,
        });
        self.put_manifest(name, tag, &manifest)
    }

    /// Points a tag at an index that lists one manifest for `architecture`. Returns its digest.
    #[must_use]
    pub fn put_index(&self, name: &str, tag: &str, manifest: &str, architecture: &str) -> String {
        self.put_index_of(name, tag, &[(manifest, architecture)])
    }

    /// Points a tag at an index of `manifests`, each with its architecture. Returns its digest.
    #[must_use]
    pub fn put_index_of(&self, name: &str, tag: &str, manifests: &[(&str, &str)]) -> String {
        let entries = Vec::from_iter(manifests.iter().map(|(manifest, architecture)| {
            json!({
                "mediaType": self.manifest(manifest)["mediaType"],
                "digest": manifest,
                "size": fs::metadata(self.blob(manifest)).unwrap().len(),
                "platform": {"os": "linux", "architecture": architecture},
            })
        }));
        let kind = "application/vnd.docker.distribution.manifest.list.v2+json";
        self.put_manifest(
            name,
            tag,
            &json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries}),
        )
    }

    /// Creates a signing key, and returns the path of its public key.
    #[must_use]
    pub fn create_signing_key(&self) -> PathBuf {
        self.shell("openssl ecparam -name prime256v1 -genkey -out key && openssl ec -in key -pubout -out key.pub");
        self.dir.path().join("key.pub")
    }

    /// Signs an image in cosign's tag format, with the key from [`Self::create_signing_key`].
    pub fn sign(&self, name: &str, digest: &str) {
        let (store, file) =
            (self.data().join("docker/registry/v2"), self.dir.path().join("payload"));
        let payload = json!({"critical": {"image": {"docker-manifest-digest": digest}}});
        fs::write(&file, payload.to_string()).unwrap();
        let signature = self.shell("openssl dgst -sha256 -sign key payload | base64 -w0");
        let blob = put(&store, &store.join("repositories").join(name), &file);
        let mut manifest = self.manifest(digest);
        manifest["layers"] = json!([{
            "mediaType": "application/vnd.dev.cosign.simplesigning.v1+json",
            "digest": blob.digest,
            "size": blob.size,
            "annotations": {"dev.cosignproject.cosign/signature": signature},
        }]);
        self.put_manifest(name, &format!("{}.sig", digest.replace(':', "-")), &manifest);
    }

    fn shell(&self, script: &str) -> String {
        let output =
            Command::new("sh").args(["-c", script]).current_dir(&self.dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the access log of the latest server.
    #[must_use]
    pub fn requests(&self) -> String {
        fs::read_to_string(self.dir.path().join("requests")).unwrap()
    }

    fn put_manifest(&self, name: &str, tag: &str, manifest: &Value) -> String {
        let (store, file) =
            (self.data().join("docker/registry/v2"), self.dir.path().join("document"));
        let repository = store.join("repositories").join(name);
        fs::write(&file, manifest.to_string()).unwrap();
        let manifest = put(&store, &repository, &file);
        let hex = manifest.digest.trim_start_matches("sha256:");
        let manifests = repository.join("_manifests");
        for dir in [
            manifests.join("revisions/sha256").join(hex),
            manifests.join("tags").join(tag).join("current"),
            manifests.join("tags").join(tag).join("index/sha256").join(hex),
        ] {
            link(&dir, &manifest.digest);
        }
        manifest.digest
    }

    /// Returns the path of a blob, so that tests can corrupt it.
    #[must_use]
    pub fn blob(&self, digest: &str) -> PathBuf {
        let hex = digest.trim_start_matches("sha256:");
        self.data().join("docker/registry/v2/blobs/sha256").join(&hex[..2]).join(hex).join("data")
    }

    /// Reads a manifest as JSON.
    #[must_use]
    pub fn manifest(&self, digest: &str) -> Value {
        serde_json::from_slice(&fs::read(self.blob(digest)).unwrap()).unwrap()
    }
}

impl Default for Registry {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.stop();
    }
}

fn put(store: &Path, repository: &Path, file: &Path) -> Blob {
    let digest = digest(file);
    let size = fs::metadata(file).unwrap().len();
    let hex = digest.trim_start_matches("sha256:");
    let blob = store.join("blobs/sha256").join(&hex[..2]).join(hex);
    fs::create_dir_all(&blob).unwrap();
    fs::rename(file, blob.join("data")).unwrap();
    link(&repository.join("_layers/sha256").join(hex), &digest);
    Blob { digest, size }
}

fn link(dir: &Path, digest: &str) {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("link"), digest).unwrap();
}

fn digest(file: &Path) -> String {
    let output = Command::new("sha256sum").arg(file).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    format!("sha256:{}", text.split(' ').next().unwrap())
}
