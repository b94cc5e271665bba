//! Converts the options of BuildKit's Dockerfile frontend (`frontend/dockerui`) to a build spec.

use std::collections::BTreeMap;

use http::HeaderMap;
use shoal_proto::spec::platform::Platform;
use shoal_proto::spec::ulimit;
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::{BuildContext, BuildSpec};
use tonic::Status;

use super::session::ClientContext;
use super::worker::HOST_GATEWAY;
use super::{USE_BUILDKIT, unsupported};
use crate::request::Query;

/// The prefix of the URL of an archive that the client reads from its standard input.
const UPLOAD_URL: &str = "http://buildkit-session/";
/// Options that `POST /build` has under the same names.
const LIMITS: [&str; 7] =
    ["memory", "memswap", "cpushares", "cpuperiod", "cpuquota", "cpusetcpus", "cpusetmems"];

pub(super) type Attrs = BTreeMap<String, String>;

/// The inputs of a build.
#[derive(Default)]
pub(super) struct Options {
    pub(super) spec: BuildSpec,
    /// The directory of the Dockerfile, unless the builder reads it from the main context.
    pub(super) dockerfile: Option<ClientDir>,
    /// Contexts that are directories of the client. The main context has the empty name.
    pub(super) dirs: BTreeMap<String, ClientDir>,
    /// Contexts that the client sends as archives.
    pub(super) archives: BTreeMap<String, ClientContext>,
    pub(super) warnings: Vec<String>,
}

/// A directory that a session serves.
pub(super) struct ClientDir {
    pub(super) name: String,
    /// The session, if several builds share the directory.
    pub(super) session: Option<String>,
    /// Distinguishes the directory from others with the same name.
    pub(super) key: String,
}

impl ClientDir {
    pub(super) fn new(name: &str, attrs: &Attrs) -> Self {
        let get = |prefix: &str| attrs.get(&format!("{prefix}:{name}"));
        let key = [get("sharedkey:localdir"), attrs.get("vcs:source"), get("vcs:localdir")];
        let key = key.map(|part| part.map_or("", String::as_str)).join(" ");
        let session = get("local-sessionid").cloned();
        Self { name: name.to_owned(), session, key: key.trim().to_owned() }
    }
}

impl Options {
    /// Parses the options of `frontend`. `inputs` are the contexts that `input:NAME` refers to.
    pub(super) fn parse(
        frontend: &str,
        attrs: &Attrs,
        inputs: &BTreeMap<String, Source>,
    ) -> Result<Self, Status> {
        let get = |key: &str| attrs.get(key).map(String::as_str).filter(|value| !value.is_empty());
        match frontend {
            "dockerfile.v0" => {}
            "gateway.v0" => check_syntax(get("source").unwrap_or_default())?,
            _ => return Err(unsupported(&format!("the frontend {frontend:?}"), USE_BUILDKIT)),
        }

        let mut options = Self { spec: limits(attrs)?, ..Self::default() };
        options.spec.check = match get("requestid") {
            None => false,
            Some("frontend.lint") => true,
            Some(call) => {
                let feature = format!("--call={}", call.trim_start_matches("frontend."));
                return Err(unsupported(&feature, "use --call=build or --call=check"));
            }
        };

        for (key, value) in attrs {
            match key.strip_prefix("context:") {
                Some("") => return Err(invalid(key, value)),
                Some(name) => options.add_context(name, value, attrs, inputs)?,
                None => options.set(key, value)?,
            }
        }

        // The main context is an input, a URL or else a directory of the client.
        let local = format!("local:{}", get("contextkey").unwrap_or("context"));
        let input = inputs.contains_key("context").then_some("input:context");
        options.add_context("", input.or(get("context")).unwrap_or(&local), attrs, inputs)?;
        let dir = get("dockerfilekey").or(options.dirs.contains_key("").then_some("dockerfile"));
        options.dockerfile = dir.map(|name| ClientDir::new(name, attrs));
        Ok(options)
    }

    /// Adds the context `name`, which is empty for the main context. `value` is its source, such as
    /// `local:DIR` or a URL.
    fn add_context(
        &mut self,
        name: &str,
        value: &str,
        attrs: &Attrs,
        inputs: &BTreeMap<String, Source>,
    ) -> Result<(), Status> {
        let source = match value.split_once(':').unwrap_or_default() {
            ("local", dir) => {
                self.dirs.insert(name.to_owned(), ClientDir::new(dir, attrs));
                return Ok(());
            }
            _ if value.starts_with(UPLOAD_URL) => {
                let upload = ClientContext::Upload { url: value.to_owned() };
                self.archives.insert(name.to_owned(), upload);
                return Ok(());
            }
            ("docker-image", image) => Source::Image(image.trim_start_matches('/').to_owned()),
            ("input", key) => inputs.get(key).cloned().ok_or_else(|| invalid("context", value))?,
            // A check builds no targets.
            ("target", _) if self.spec.check => Source::Image("scratch".to_owned()),
            ("oci-layout", _) => {
                let alternative = "load the image, and refer to it with docker-image://";
                return Err(unsupported("oci-layout:// contexts", alternative));
            }
            _ => Source::Url(value.to_owned()),
        };

        let context = BuildContext { source: Some(source) };
        match name {
            "" => self.spec.context = Some(context),
            _ => drop(self.spec.additional_contexts.insert(name.to_owned(), context)),
        }
        Ok(())
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), Status> {
        let spec = &mut self.spec;
        let text = value.to_owned();
        let items = value.split(',').filter(|item| !item.is_empty());
        let (option, name) = key.split_once(':').unwrap_or((key, ""));

        match option {
            "build-arg" => drop(spec.args.insert(name.to_owned(), text)),
            "label" => drop(spec.labels.insert(name.to_owned(), text)),
            "hostname" => drop(spec.args.insert("BUILDKIT_SANDBOX_HOSTNAME".to_owned(), text)),
            // The builder tries other spellings of the default name.
            "filename" if value == "Dockerfile" => {}
            "filename" => spec.dockerfile_name = text,
            "target" => spec.target = text,
            "no-cache" if value.is_empty() => spec.no_cache = true,
            "no-cache" => spec.no_cache_filter = items.map(str::to_owned).collect(),
            "cache-from" => spec.cache_from = items.map(str::to_owned).collect(),
            "image-resolve-mode" => spec.pull = value == "pull",
            "force-network-mode" if value == "sandbox" => {}
            "force-network-mode" => spec.network = text,
            "add-hosts" => spec.extra_hosts = items.map(extra_host).collect(),
            "shm-size" => spec.shm_size_bytes = value.parse().map_err(|_| invalid(key, value))?,
            "ulimit" => {
                for item in items {
                    spec.ulimits.push(ulimit::parse(item).map_err(|_| invalid(key, item))?);
                }
            }
            "platform" => {
                for item in items {
                    let platform: Platform = item.parse().map_err(|_| invalid(key, item))?;
                    spec.platforms.push(platform.into());
                }
            }
            "attest" if value.contains("disabled=true") => {}
            "attest" => return Err(unsupported("attestations", USE_BUILDKIT)),
            "cgroup-parent" => spec.cgroup_parent = text,
            "contextsubdir" | "multi-platform" => {
                return Err(unsupported(&format!("the build option {key}"), "omit it"));
            }
            // These options are read elsewhere, or only describe the build.
            "context" | "contextkey" | "dockerfilekey" | "local-sessionid" | "sharedkey"
            | "vcs" | "source" | "cmdline" | "requestid" | "cache-imports" | "frontend.caps"
            | "input" | "input-metadata" => {}
            _ if LIMITS.contains(&key) => {}
            // BuildKit ignores unknown options, so a future client may send one with every build.
            _ => self.warnings.push(format!("the unknown build option {key} has no effect")),
        }
        Ok(())
    }
}

/// Applies the build arguments that BuildKit interprets even if the Dockerfile does not declare them.
pub(super) fn apply_builtin_args(spec: &mut BuildSpec) -> Result<(), Status> {
    if let Some(syntax) = spec.args.get("BUILDKIT_SYNTAX") {
        check_syntax(syntax.split_whitespace().next().unwrap_or_default())?;
    }
    let epoch = spec.args.get_key_value("SOURCE_DATE_EPOCH");
    if let Some((key, value)) = epoch.filter(|(_, value)| !value.is_empty()) {
        spec.source_date_epoch = Some(value.parse().map_err(|_| invalid(key, value))?);
    }
    Ok(())
}

fn check_syntax(image: &str) -> Result<(), Status> {
    match image == "dockerfile.v0" || shoal_dockerfile::is_dockerfile_frontend(image) {
        true => Ok(()),
        false => Err(unsupported(&format!("the frontend {image:?}"), USE_BUILDKIT)),
    }
}

/// Returns a spec that has only the resource limits.
fn limits(attrs: &Attrs) -> Result<BuildSpec, Status> {
    let limits = attrs.iter().filter(|(key, _)| LIMITS.contains(&key.as_str()));
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(limits).finish();
    let spec = crate::build::options::spec(&Query::new(&query), &HeaderMap::new());
    let spec = spec.map_err(|error| Status::invalid_argument(error.message))?;
    Ok(BuildSpec { context: None, ..spec })
}

fn extra_host(entry: &str) -> String {
    match entry.split_once('=') {
        Some((host, HOST_GATEWAY)) => format!("{host}=host-gateway"),
        _ => entry.to_owned(),
    }
}

pub(super) fn invalid(key: &str, value: &str) -> Status {
    Status::invalid_argument(format!("invalid value {value:?} for the build option {key}"))
}
