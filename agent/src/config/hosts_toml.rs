//! Reads registry and mirror settings from containerd-style `HOST:PORT/hosts.toml` files in the
//! certificates directory (containerd's docs/hosts.md).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, bail};
use http::Uri;
use serde::Deserialize;
use shoal_image::{ClientCertificate, HostConfig, Mirror};
use toml::Spanned;

const FILE: &str = "hosts.toml";
/// Hostnames of Docker Hub.
const DOCKER_HUB: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];

/// Contents of a hosts.toml file.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct HostsFile {
    server: Option<String>,
    /// CA certificates for the server.
    ca: CaFiles,
    client: ClientCerts,
    skip_verify: bool,
    /// Mirrors to try before the server, in file order.
    host: BTreeMap<String, Spanned<Host>>,
}

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Host {
    capabilities: Vec<String>,
    ca: CaFiles,
    client: ClientCerts,
    skip_verify: bool,
    override_path: bool,
}

impl Default for Host {
    fn default() -> Self {
        let capabilities = ["pull", "resolve", "push"].map(str::to_owned).into();
        let ca = CaFiles::default();
        let client = ClientCerts::default();
        Self { capabilities, ca, client, skip_verify: false, override_path: false }
    }
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum CaFiles {
    One(PathBuf),
    Several(Vec<PathBuf>),
}

impl Default for CaFiles {
    fn default() -> Self {
        Self::Several(Vec::new())
    }
}

/// Client certificates, as combined PEM files or as certificate and key pairs.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum ClientCerts {
    One(PathBuf),
    Several(Vec<PathBuf>),
    Pairs(Vec<(PathBuf, PathBuf)>),
}

impl Default for ClientCerts {
    fn default() -> Self {
        Self::Several(Vec::new())
    }
}

/// Reads all hosts.toml files under a directory and returns the settings by registry or mirror
/// host.
///
/// # Errors
///
/// Returns an error if a file is unreadable or invalid, or uses an unsupported option.
pub(super) fn read(dir: &Path) -> anyhow::Result<BTreeMap<String, HostConfig>> {
    let mut all = BTreeMap::new();
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(all),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };

    for entry in entries {
        let entry = entry?;
        let dir = entry.path();
        let path = entry.path().join(FILE);
        let text = match fs::read_to_string(&path) {
            Err(error)
                if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory]
                    .contains(&error.kind()) =>
            {
                continue;
            }
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };

        let registry = entry.file_name().to_string_lossy().into_owned();
        let result = toml::from_str(&text).map_err(anyhow::Error::from);
        let result =
            result.and_then(|hosts: HostsFile| hosts.merge_into(&registry, &dir, &mut all));
        result.with_context(|| format!("invalid registry configuration {}", path.display()))?;
    }
    Ok(all)
}

impl HostsFile {
    /// Adds the settings for `registry` and its mirrors to `all`. `dir` is the directory of the
    /// file.
    fn merge_into(
        self,
        registry: &str,
        dir: &Path,
        all: &mut BTreeMap<String, HostConfig>,
    ) -> anyhow::Result<()> {
        if registry == "_default" {
            bail!(
                "_default is not supported: name the directory after its registry, such as \
                 docker.io"
            );
        }

        let mut hosts: Vec<_> = self.host.into_iter().collect();
        // Restore the order of the file, which the map has lost.
        hosts.sort_by_key(|(_, host)| host.span().start);
        let mut mirrors = Vec::new();
        for (address, host) in hosts {
            let host = host.into_inner();
            let can = |what: &str| host.capabilities.iter().any(|capability| capability == what);
            if !can("pull") {
                continue;
            }
            let url = RegistryUrl::parse(&address, host.override_path)?;
            let mirror = url.mirror()?;
            mirrors.push(if can("resolve") { mirror } else { mirror.without_tags() });
            let settings = all.entry(url.host.clone()).or_default();
            url.apply(settings, dir, host.ca, host.client, host.skip_verify)?;
        }

        // `server` defaults to the registry itself.
        let server = self.server.as_deref().unwrap_or(registry);
        let override_path = false;
        let url = RegistryUrl::parse(server, override_path)?;
        let is_hub = [registry, url.host.as_str()].iter().all(|host| DOCKER_HUB.contains(host));
        let is_registry_itself = is_hub || url.host == registry;
        // Any other server becomes the last mirror.
        if !is_registry_itself {
            mirrors.push(url.mirror()?);
        }

        let name = if is_registry_itself { registry } else { url.host.as_str() };
        let settings = all.entry(name.to_owned()).or_default();
        url.apply(settings, dir, self.ca, self.client, self.skip_verify)?;
        all.entry(registry.to_owned()).or_default().mirrors = mirrors;
        Ok(())
    }
}

/// A parsed registry or mirror URL.
#[derive(Debug, PartialEq, Eq)]
struct RegistryUrl {
    /// Host and port as written in image references.
    host: String,
    /// Repository prefix. May be empty.
    prefix: String,
    is_plain: bool,
}

impl RegistryUrl {
    /// Parses a URL. With `override_path`, it includes the API path and an optional prefix
    /// (`https://HOST/v2/NAME`).
    fn parse(address: &str, override_path: bool) -> anyhow::Result<Self> {
        // Unlike a `Url`, a `Uri` keeps a default port, which is part of a registry's name.
        let default_scheme = if address.contains("://") { "" } else { "https://" };
        let url: Uri = format!("{default_scheme}{address}")
            .parse()
            .with_context(|| format!("invalid URL {address:?}"))?;
        let is_plain = match url.scheme_str() {
            Some("http") => true,
            Some("https") => false,
            _ => bail!("invalid URL {address:?}: expected https:// or http://"),
        };

        let host = url.authority().map_or("", |authority| authority.as_str());
        let path = url.path().trim_matches('/');
        let after_v2 =
            path.strip_prefix("v2").filter(|name| name.is_empty() || name.starts_with('/'));
        let prefix = match override_path {
            true => after_v2.map(|name| name.trim_start_matches('/')),
            false => Some(path).filter(|path| path.is_empty()),
        };
        let Some(prefix) = prefix.filter(|_| url.query().is_none()) else {
            bail!(
                "invalid URL {address:?}: expected https://HOST, or https://HOST/v2/NAME with \
                 override_path"
            );
        };

        // Without a dot or a port, an image reference would treat the host as part of the path.
        let port = match host.contains(['.', ':']) || host == "localhost" {
            true => "",
            false if is_plain => ":80",
            false => ":443",
        };
        Ok(Self { host: format!("{host}{port}"), prefix: prefix.to_owned(), is_plain })
    }

    fn mirror(&self) -> anyhow::Result<Mirror> {
        let slash = if self.prefix.is_empty() { "" } else { "/" };
        Ok(format!("{}{slash}{}", self.host, self.prefix).parse()?)
    }

    /// Merges the transport options into `settings`. Relative paths are resolved against `dir`.
    fn apply(
        &self,
        settings: &mut HostConfig,
        dir: &Path,
        ca: CaFiles,
        client: ClientCerts,
        skips_verify: bool,
    ) -> anyhow::Result<()> {
        if skips_verify {
            bail!("skip_verify is not supported: set ca to the certificate of {}", self.host);
        }
        let ca = match ca {
            CaFiles::One(path) => vec![path],
            CaFiles::Several(paths) => paths,
        };
        let client = match client {
            ClientCerts::One(path) => Some((path.clone(), path)),
            ClientCerts::Several(paths) => {
                paths.into_iter().next().map(|path| (path.clone(), path))
            }
            ClientCerts::Pairs(pairs) => pairs.into_iter().next(),
        };

        settings.plain_http |= self.is_plain;
        settings.ca_files.extend(ca.into_iter().map(|path| dir.join(path)));
        let client = client.map(|(certificate, key)| ClientCertificate {
            certificate: dir.join(certificate),
            key: dir.join(key),
        });
        settings.certificate = settings.certificate.take().or(client);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(registry: &str, text: &str) -> anyhow::Result<BTreeMap<String, HostConfig>> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(registry)).unwrap();
        fs::write(dir.path().join(registry).join(FILE), text).unwrap();
        fs::write(dir.path().join("a-file"), "").unwrap();
        let mut all = read(dir.path())?;
        for host in all.values_mut() {
            for path in &mut host.ca_files {
                *path = path.strip_prefix(dir.path()).unwrap_or(path).to_owned();
            }
        }
        Ok(all)
    }

    #[test]
    fn keeps_mirrors_in_file_order() {
        let all = load(
            "docker.io",
            r#"
            server = "https://registry-1.docker.io"
            [host."https://z.lan:5000"]
            capabilities = ["pull", "resolve"]
            ca = "z.crt"
            [host."http://a.lan"]
            capabilities = ["pull"]
            ca = ["/etc/a.crt", "b.crt"]
            client = [["own.cert", "own.key"]]
            [host."https://pushes.lan"]
            capabilities = ["push"]
            [host."https://harbor/v2/hub"]
            override_path = true
            "#,
        );
        let all = all.unwrap();
        let mirror = |name: &str| name.parse::<Mirror>().unwrap();
        let want = [mirror("z.lan:5000"), mirror("a.lan").without_tags(), mirror("harbor:443/hub")];
        assert_eq!(all["docker.io"].mirrors, want);
        assert!(!all["docker.io"].plain_http && all["a.lan"].plain_http);
        assert_eq!(all["z.lan:5000"].ca_files, [Path::new("docker.io/z.crt")]);
        let files = ["/etc/a.crt", "docker.io/b.crt"].map(Path::new);
        assert_eq!(all["a.lan"].ca_files, files);
        let own = all["a.lan"].certificate.as_ref().unwrap();
        assert!(own.certificate.ends_with("docker.io/own.cert") && own.key.ends_with("own.key"));
        assert_eq!(all.len(), 4);
    }

    #[test]
    fn different_server_becomes_mirror() {
        let own = load("r.lan:5000", "server = \"http://r.lan:5000\"\nca = \"ca.crt\"").unwrap();
        let own = &own["r.lan:5000"];
        assert!(own.plain_http && own.mirrors.is_empty() && own.ca_files.len() == 1);
        let other = load("r.lan:5000", "server = \"https://s.lan\"").unwrap();
        assert_eq!(other["r.lan:5000"].mirrors, ["s.lan".parse().unwrap()]);
    }

    #[test]
    fn host_keeps_its_port_as_written() {
        for (address, host) in [
            ("https://a.lan:443", "a.lan:443"),
            ("http://a.lan:80/", "a.lan:80"),
            ("a.lan/", "a.lan"),
            ("https://[::1]:5000", "[::1]:5000"),
        ] {
            assert_eq!(RegistryUrl::parse(address, false).unwrap().host, host);
        }
    }

    #[test]
    fn rejects_unsupported_options() {
        for (text, word) in [
            ("[host.\"https://a.lan\"]\nskip_verify = true", "skip_verify"),
            ("skip_verify = true", "skip_verify"),
            ("[host.\"https://a.lan/hub\"]", "override_path"),
            ("[host.\"https://a.lan\"]\nheader = {x = \"y\"}", "header"),
            ("[host.\"ftp://a.lan\"]", "ftp"),
            ("[host.\"https://a.lan?x\"]", "expected https://HOST"),
            ("server = 1", "server"),
        ] {
            let error = format!("{:#}", load("r.lan", text).unwrap_err());
            assert!(error.contains(word) && error.contains("r.lan/hosts.toml"), "{error}");
        }
    }
}
