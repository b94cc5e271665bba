//! Registries and their mirrors as containerd is told of them: `HOST:PORT/hosts.toml` beside the certificates
//! (containerd, docs/hosts.md). Who has such files need not say the same again in other words.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, bail};
use serde::Deserialize;
use shoal_image::{ClientCertificate, HostConfig, Mirror};
use toml::Spanned;

const FILE: &str = "hosts.toml";
/// Docker Hub's names in addresses.
const DOCKER_HUB: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];

/// What a file says of a registry.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Hosts {
    server: Option<String>,
    /// Of the server.
    ca: Files,
    client: Client,
    skip_verify: bool,
    /// Whom to ask before it, in the order in which they are written.
    host: BTreeMap<String, Spanned<Host>>,
}

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Host {
    capabilities: Vec<String>,
    ca: Files,
    client: Client,
    skip_verify: bool,
    override_path: bool,
}

impl Default for Host {
    fn default() -> Self {
        let capabilities = ["pull", "resolve", "push"].map(str::to_owned).into();
        let (ca, client) = (Files::default(), Client::default());
        Self { capabilities, ca, client, skip_verify: false, override_path: false }
    }
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Files {
    One(PathBuf),
    Several(Vec<PathBuf>),
}

impl Default for Files {
    fn default() -> Self {
        Self::Several(Vec::new())
    }
}

/// Certificates with their keys in the same file, or in one of their own.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Client {
    One(PathBuf),
    Several(Vec<PathBuf>),
    Pairs(Vec<(PathBuf, PathBuf)>),
}

impl Default for Client {
    fn default() -> Self {
        Self::Several(Vec::new())
    }
}

/// What the files in a folder say, by registry and mirror.
///
/// # Errors
/// One can't be read, is wrong, or asks for what is not done.
pub(super) fn read(folder: &Path) -> anyhow::Result<BTreeMap<String, HostConfig>> {
    let mut all = BTreeMap::new();
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(all),
        entries => entries.with_context(|| format!("can't read {}", folder.display()))?,
    };
    for entry in entries {
        let entry = entry?;
        let (folder, path) = (entry.path(), entry.path().join(FILE));
        let text = match fs::read_to_string(&path) {
            Err(error)
                if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory]
                    .contains(&error.kind()) =>
            {
                continue;
            }
            text => text.with_context(|| format!("can't read {}", path.display()))?,
        };
        let registry = entry.file_name().to_string_lossy().into_owned();
        let told = toml::from_str(&text).map_err(anyhow::Error::from);
        let told = told.and_then(|hosts: Hosts| hosts.tell(&registry, &folder, &mut all));
        told.with_context(|| format!("{} is wrong", path.display()))?;
    }
    Ok(all)
}

impl Hosts {
    fn tell(
        self,
        registry: &str,
        folder: &Path,
        all: &mut BTreeMap<String, HostConfig>,
    ) -> anyhow::Result<()> {
        if registry == "_default" {
            bail!("there is no _default: call the folder as its registry, such as docker.io");
        }
        let mut hosts: Vec<_> = self.host.into_iter().collect();
        hosts.sort_by_key(|(_, host)| host.span().start);
        let mut mirrors = Vec::new();
        for (address, host) in hosts {
            let host = host.into_inner();
            let can = |what: &str| host.capabilities.iter().any(|own| own == what);
            if !can("pull") {
                continue;
            }
            let place = Place::read(&address, host.override_path)?;
            let mirror = place.mirror()?;
            mirrors.push(if can("resolve") { mirror } else { mirror.without_tags() });
            let settings = all.entry(place.host.clone()).or_default();
            place.settle(settings, folder, host.ca, host.client, host.skip_verify)?;
        }
        // Without a name it is the registry itself.
        let place = Place::read(self.server.as_deref().unwrap_or(registry), false)?;
        let is_hub = [registry, place.host.as_str()].iter().all(|one| DOCKER_HUB.contains(one));
        let is_own = is_hub || place.host == registry;
        if !is_own {
            mirrors.push(place.mirror()?);
        }
        let name = if is_own { registry } else { place.host.as_str() };
        let settings = all.entry(name.to_owned()).or_default();
        place.settle(settings, folder, self.ca, self.client, self.skip_verify)?;
        all.entry(registry.to_owned()).or_default().mirrors = mirrors;
        Ok(())
    }
}

/// What an address says.
#[derive(Debug, PartialEq, Eq)]
struct Place {
    /// As in images' names.
    host: String,
    /// Repositories are below it; may be empty.
    prefix: String,
    is_plain: bool,
}

impl Place {
    /// `overrides`: the address has the API's path, which may have a name behind it (`https://HOST/v2/NAME`).
    fn read(address: &str, overrides: bool) -> anyhow::Result<Self> {
        let (scheme, rest) = address.split_once("://").unwrap_or(("https", address));
        let is_plain = match scheme {
            "http" => true,
            "https" => false,
            _ => bail!("{address:?} is neither https:// nor http://"),
        };
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let path = path.trim_end_matches('/');
        let named = path.strip_prefix("v2").filter(|name| name.is_empty() || name.starts_with('/'));
        let prefix = match overrides {
            true => named.map(|name| name.trim_start_matches('/')),
            false => Some(path).filter(|path| path.is_empty()),
        };
        let Some(prefix) = prefix else {
            bail!("{address:?}: want https://HOST, or https://HOST/v2/NAME with override_path");
        };
        // In images' names it would be a part of the path.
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

    /// Files are named from the folder on.
    fn settle(
        &self,
        settings: &mut HostConfig,
        folder: &Path,
        ca: Files,
        client: Client,
        skips_verify: bool,
    ) -> anyhow::Result<()> {
        if skips_verify {
            bail!("skip_verify is not done: name the certificate of {} as its ca", self.host);
        }
        let ca = match ca {
            Files::One(path) => vec![path],
            Files::Several(paths) => paths,
        };
        let client = match client {
            Client::One(path) => Some((path.clone(), path)),
            Client::Several(paths) => paths.into_iter().next().map(|path| (path.clone(), path)),
            Client::Pairs(pairs) => pairs.into_iter().next(),
        };
        settings.plain_http |= self.is_plain;
        settings.ca_files.extend(ca.into_iter().map(|path| folder.join(path)));
        let client = client.map(|(certificate, key)| ClientCertificate {
            certificate: folder.join(certificate),
            key: folder.join(key),
        });
        settings.certificate = settings.certificate.take().or(client);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(registry: &str, text: &str) -> anyhow::Result<BTreeMap<String, HostConfig>> {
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
    fn mirrors_are_asked_in_the_order_of_the_file() {
        let all = told(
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
    fn a_server_is_the_registry_or_another_to_ask() {
        let own = told("r.lan:5000", "server = \"http://r.lan:5000\"\nca = \"ca.crt\"").unwrap();
        let own = &own["r.lan:5000"];
        assert!(own.plain_http && own.mirrors.is_empty() && own.ca_files.len() == 1);
        let other = told("r.lan:5000", "server = \"https://s.lan\"").unwrap();
        assert_eq!(other["r.lan:5000"].mirrors, ["s.lan".parse().unwrap()]);
    }

    #[test]
    fn what_is_not_done_is_said() {
        for (text, word) in [
            ("[host.\"https://a.lan\"]\nskip_verify = true", "skip_verify"),
            ("skip_verify = true", "skip_verify"),
            ("[host.\"https://a.lan/hub\"]", "override_path"),
            ("[host.\"https://a.lan\"]\nheader = {x = \"y\"}", "header"),
            ("[host.\"ftp://a.lan\"]", "ftp"),
            ("server = 1", "server"),
        ] {
            let error = format!("{:#}", told("r.lan", text).unwrap_err());
            assert!(error.contains(word) && error.contains("r.lan/hosts.toml"), "{error}");
        }
    }
}
