//! Reads and updates Docker's `config.json` (Docker docs, "docker login"), which holds credentials
//! or names their helper. Unknown keys are preserved.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize as _;
use serde_json::ser::PrettyFormatter;
use serde_json::{Map, Serializer, Value, json};
use shoal_proto::spec::image_name;
use shoal_proto::v1::RegistryAuth;

use super::server;
use crate::host::untrusted_path::{ResolveMode, ResolvedPath, UntrustedDirs, read_text};

/// The directory set with `--config`, if any.
pub(super) static DIR: OnceLock<PathBuf> = OnceLock::new();

/// A loaded `config.json` that can be modified and saved.
pub(super) struct DockerConfig {
    path: PathBuf,
    content: Map<String, Value>,
}

impl DockerConfig {
    /// Loads the file, treating a missing file as empty. Returns `None` if no directory is
    /// configured and `HOME` is unset.
    pub(super) fn open() -> anyhow::Result<Option<Self>> {
        let dir = || std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
        let dir = DIR.get().cloned().or_else(dir);
        let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker"));
        match dir.filter(|dir| !dir.as_os_str().is_empty()).or_else(home) {
            Some(dir) => Self::read(dir.join("config.json")).map(Some),
            None => Ok(None),
        }
    }

    fn read(path: PathBuf) -> anyhow::Result<Self> {
        let content = match UntrustedDirs::default().open_file(&path).and_then(read_text) {
            Err(error) if error.kind() == ErrorKind::NotFound => Map::new(),
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
            Ok(bytes) if bytes.iter().all(u8::is_ascii_whitespace) => Map::new(),
            // Report only the position, because the file contains secrets.
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                let (line, column) = (error.line(), error.column());
                anyhow::anyhow!(
                    "{}:{line}:{column}: invalid Docker configuration file",
                    path.display()
                )
            })?,
        };
        Ok(Self { path, content })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the name of the registry's credential helper, without the `docker-credential-`
    /// prefix.
    pub(super) fn helper(&self, registry: &str) -> Option<&str> {
        let helpers = self.content.get("credHelpers").and_then(Value::as_object);
        let of_registry =
            helpers.into_iter().flatten().find(|(name, _)| image_name::registry(name) == registry);
        let helper =
            of_registry.map(|(_, helper)| helper).or_else(|| self.content.get("credsStore"));
        helper.and_then(Value::as_str).filter(|helper| !helper.is_empty())
    }

    /// Returns the registries that have credentials or a helper.
    pub(super) fn registries(&self) -> BTreeSet<String> {
        let lists = ["auths", "credHelpers"].into_iter().filter_map(|name| self.content.get(name));
        let names = lists.filter_map(Value::as_object).flat_map(Map::keys);
        names.map(|name| image_name::registry(name).to_owned()).collect()
    }

    /// Returns the proxy variables for containers and builds (Docker docs, "Use a proxy server with
    /// the Docker CLI").
    ///
    /// Each variable is a (name, value) pair.
    pub(super) fn proxies(&self) -> Vec<(String, String)> {
        const NAMES: [(&str, &str); 5] = [
            ("httpProxy", "HTTP_PROXY"),
            ("httpsProxy", "HTTPS_PROXY"),
            ("ftpProxy", "FTP_PROXY"),
            ("noProxy", "NO_PROXY"),
            ("allProxy", "ALL_PROXY"),
        ];
        let given = self.content.get("proxies").and_then(|all| all.get("default"));
        let value = |key: &str| given?.get(key)?.as_str().map(str::to_owned);
        NAMES.iter().filter_map(|(key, name)| Some(((*name).to_owned(), value(key)?))).collect()
    }

    /// Returns a non-empty string setting.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        let text = self.content.get(name)?.as_str()?;
        (!text.is_empty()).then(|| text.to_owned())
    }

    /// Returns a string list setting.
    pub(super) fn texts(&self, name: &str) -> Vec<String> {
        let list = self.content.get(name).and_then(Value::as_array).into_iter().flatten();
        list.filter_map(Value::as_str).map(str::to_owned).collect()
    }

    /// Returns the credentials stored for `registry`. Prefers the entry under the canonical server
    /// name to other spellings, and its Base64 `auth` field to `username` and `password`.
    pub(super) fn get(&self, registry: &str) -> Option<RegistryAuth> {
        let all = self.content.get("auths")?.as_object()?;
        let mut same = all.iter().filter(|(name, _)| image_name::registry(name) == registry);
        let entry = all.get(server(registry)).or_else(|| same.next().map(|(_, entry)| entry))?;
        let text = |name: &str| entry.get(name).and_then(Value::as_str).map(str::to_owned);

        let auth_bytes = text("auth").and_then(|text| BASE64_STANDARD.decode(text).ok());
        let auth = auth_bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        let pair = auth.as_deref().and_then(|pair| pair.trim_end_matches('\0').split_once(':'));
        let login = RegistryAuth {
            registry: registry.to_owned(),
            username: pair.map(|(user, _)| user.to_owned()).or_else(|| text("username"))?,
            password: pair.map(|(_, word)| word.to_owned()).or_else(|| text("password"))?,
            identity_token: text("identitytoken").unwrap_or_default(),
        };
        (!login.username.is_empty() || !login.identity_token.is_empty()).then_some(login)
    }

    /// Records a registry entry. It includes the credentials only if `with_secret` is set;
    /// otherwise a helper stores them.
    pub(super) fn put(&mut self, login: &RegistryAuth, with_secret: bool) {
        self.remove(&login.registry);
        let pair = BASE64_STANDARD.encode(format!("{}:{}", login.username, login.password));
        let entry = if with_secret { json!({"auth": pair}) } else { json!({}) };
        let all = self.content.entry("auths").or_insert_with(|| json!({}));
        if !all.is_object() {
            *all = json!({});
        }
        all[server(&login.registry)] = entry;
    }

    /// Removes a registry's entries and returns whether there were any.
    pub(super) fn remove(&mut self, registry: &str) -> bool {
        let Some(all) = self.content.get_mut("auths").and_then(Value::as_object_mut) else {
            return false;
        };
        let before = all.len();
        all.retain(|name, _| image_name::registry(name) != registry);
        all.len() != before
    }

    /// Atomically replaces the file, with mode 0600.
    pub(super) fn save(&self) -> anyhow::Result<()> {
        let failed = || format!("cannot write {}", self.path.display());
        let resolved = self.resolve_path().with_context(failed)?;
        let path = resolved.entry_path();
        let temp_path = path.with_extension(format!("json.{}", std::process::id()));
        let write = || {
            let mut text = Vec::new();
            // Indent with tabs, as Docker does.
            let formatter = PrettyFormatter::with_indent(b"\t");
            self.content.serialize(&mut Serializer::with_formatter(&mut text, formatter))?;
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp_path)?;
            file.write_all(&text)?;
            file.sync_all()?;
            fs::rename(&temp_path, &path)
        };
        let written: std::io::Result<()> = write();
        if written.is_err() {
            // Remove the partial temporary file.
            let _ = fs::remove_file(&temp_path);
        }
        written.with_context(failed)
    }

    /// Resolves the file's path, which may be a symlink, and creates its directory if needed.
    fn resolve_path(&self) -> std::io::Result<ResolvedPath> {
        let (untrusted, (dir, _)) = (UntrustedDirs::default(), shoal_files::split(&self.path));
        if !untrusted.resolve(dir, ResolveMode::Follow).is_ok_and(|found| found.stat().is_some()) {
            let created = untrusted.resolve(dir, ResolveMode::CreateDirs)?;
            fs::set_permissions(created.fd_path()?, Permissions::from_mode(0o700))?;
        }
        untrusted.resolve(&self.path, ResolveMode::Follow)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn file(text: &str) -> DockerConfig {
        let content = serde_json::from_str(text).unwrap();
        DockerConfig { path: PathBuf::new(), content }
    }

    #[test]
    fn reads_docker_credentials() {
        let file = file(
            r#"{"auths": {
                "https://index.docker.io/v1/": {"auth": "YW5uOnNlOmNyZXQ="},
                "https://registry.lan:5000/v1/": {"username": "bob", "password": "x"},
                "tokens.lan": {"auth": "MDAwOg==", "identitytoken": "t"},
                "kept.lan": {}
            }, "credHelpers": {"aws.lan": "ecr"}, "proxies": {"default": {"httpsProxy": "http://p:1"}},
            "psFormat": "{{.ID}}", "imagesFormat": ""}"#,
        );
        assert_eq!(file.text("psFormat").as_deref(), Some("{{.ID}}"));
        assert_eq!((file.text("imagesFormat"), file.text("auths")), (None, None));
        assert!(file.registries().iter().eq([
            "aws.lan",
            "docker.io",
            "kept.lan",
            "registry.lan:5000",
            "tokens.lan"
        ]));
        assert_eq!(file.proxies(), [("HTTPS_PROXY".to_owned(), "http://p:1".to_owned())]);
        let shown = |registry| {
            let login = file.get(registry)?;
            Some((login.username, login.password, login.identity_token))
        };
        let own = |parts: [&str; 3]| Some(parts.map(str::to_owned).into());
        assert_eq!(shown("docker.io"), own(["ann", "se:cret", ""]));
        assert_eq!(shown("registry.lan:5000"), own(["bob", "x", ""]));
        assert_eq!(shown("tokens.lan"), own(["000", "", "t"]));
        assert_eq!((shown("kept.lan"), shown("registry.lan")), (None, None));
        assert_eq!((file.helper("aws.lan"), file.helper("docker.io")), (Some("ecr"), None));
    }

    #[test]
    fn save_preserves_other_keys_and_restricts_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/config.json");
        let open = || DockerConfig::read(path.clone()).unwrap();
        let login = RegistryAuth {
            registry: "docker.io".to_owned(),
            username: "ann".to_owned(),
            password: "secret".to_owned(),
            ..RegistryAuth::default()
        };
        let mut first = open();
        first.content.insert("detachKeys".to_owned(), json!("ctrl-e"));
        first.put(&login, true);
        first.save().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let mut second = open();
        assert_eq!(second.get("docker.io"), Some(login));
        assert!(second.remove("docker.io") && !second.remove("docker.io"));
        second.save().unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text, "{\n\t\"detachKeys\": \"ctrl-e\",\n\t\"auths\": {}\n}");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn parse_error_does_not_leak_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        fs::write(&path, "{\"auths\": {\"a\": SECRET}}").unwrap();
        let error = DockerConfig::read(path).err().unwrap().to_string();
        assert!(error.contains("config.json:1:") && !error.contains("SECRET"), "{error}");
    }
}
