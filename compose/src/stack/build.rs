//! Converts services' `build:` sections. The caller reads the build contexts and secret files.

use std::collections::BTreeMap;
use std::fmt::Display;

use shoal_proto::spec::image_name;
use shoal_proto::v1::{BuildSecret, BuildSpec, Platform, StackService};

use crate::Project;
use crate::diagnostic::{Diagnostic, Log};
use crate::mapping_reader::Section;
use crate::service::{bytes, extra_hosts, platform, ulimits};
use crate::syntax_tree::Node;
use crate::validate::{Edges, cycles};
use crate::value_error::ValueError;

/// The build configuration of a service's image.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceBuild {
    /// Index into the stack spec's services.
    pub service: usize,
    /// Service name in the compose file.
    pub name: String,
    /// Build spec for the agent, without file contents. The first tag is the service's image.
    pub spec: BuildSpec,
    /// Build context: an absolute directory or a URL.
    pub context: String,
    /// Named build contexts. `service:NAME` refers to the image built for another service.
    pub additional_contexts: BTreeMap<String, String>,
    /// Dockerfile path, absolute or relative to the context. `None` if the spec has an inline
    /// Dockerfile.
    pub dockerfile: Option<String>,
    /// `(id, path)` of each file-based build secret.
    pub secret_files: Vec<(String, String)>,
    /// `(id, socket path)` of each SSH agent. An empty path means the caller's agent.
    pub ssh: Vec<(String, String)>,
    /// Whether to skip the build if the image exists locally or in its registry (`pull_policy`).
    pub only_missing: bool,
    /// Location of the `build:` section.
    location: Diagnostic,
}

impl ServiceBuild {
    /// Creates a diagnostic that points at the `build:` section.
    #[must_use]
    pub fn diagnostic(&self, rule: impl Display) -> Diagnostic {
        let message = format!("{}: {rule}", self.location.message);
        Diagnostic { message, ..self.location.clone() }
    }

    /// Returns the services whose images this build uses as additional contexts.
    pub fn bases(&self) -> Vec<&str> {
        let contexts = self.additional_contexts.values();
        contexts.filter_map(|context| context.strip_prefix("service:")).collect()
    }
}

pub(super) fn read(
    project: &Project,
    services: &[StackService],
    log: &mut Log,
) -> Vec<ServiceBuild> {
    let nodes: BTreeMap<&str, &Node> =
        project.services().map(|(key, node)| (key.name.as_str(), node)).collect();
    let mut builds = Vec::new();
    for (index, service) in services.iter().enumerate() {
        let Some(node) = nodes.get(service.name.as_str()) else { continue };
        if let Some(build) = node.get("build").filter(|build| build.as_map().is_some()) {
            builds.push(read_build(project, (index, service), node, build, log));
        }
    }

    let edges: Edges<'_> =
        builds.iter().map(|build| (build.name.as_str(), build.bases())).collect();
    for cycle in cycles(&edges) {
        let chain = cycle.join(" -> ");
        let first = cycle.first().copied().unwrap_or_default();
        let location =
            nodes.get(first).and_then(|node| node.get("build")).map(|build| build.location);
        let rule = format!("build dependency cycle detected: {chain} -> {first}");
        log.error(location.unwrap_or_default(), format!("services.{first}.build: {rule}"));
    }
    builds
}

fn read_build(
    project: &Project,
    (index, service): (usize, &StackService),
    node: &Node,
    build: &Node,
    log: &mut Log,
) -> ServiceBuild {
    let at = format!("services.{}.build", service.name);
    let location = log.diagnostic(build.location, at.clone());
    let mut section = Section::new(&at, build);
    warn_of_ineffective_keys(&mut section, build, log);

    let mut tags = vec![image(node, service, log)];
    tags.extend(section.texts("tags"));
    let (secrets, secret_files) = secrets(project, &mut section, log);
    let mut entitlements = section.texts("entitlements");
    if section.flag("privileged") == Some(true) {
        entitlements.push("security.insecure".to_owned());
    }
    let hosts = extra_hosts(&mut section, log).into_iter().map(|host| host.replacen('=', ":", 1));
    let shm_size = section.parsed("shm_size", log, bytes);

    let spec = BuildSpec {
        dockerfile: section.text("dockerfile_inline"),
        target: section.text("target").unwrap_or_default(),
        args: section.labels("args"),
        labels: section.labels("labels"),
        tags,
        platforms: platforms(&mut section, node, log),
        secrets,
        no_cache: section.flag("no_cache").unwrap_or(false),
        no_cache_filter: section.texts("no_cache_filter"),
        pull: section.flag("pull").unwrap_or(false),
        network: section.parsed("network", log, network).unwrap_or_default(),
        extra_hosts: hosts.collect(),
        cache_from: section.texts("cache_from"),
        cache_to: section.texts("cache_to"),
        shm_size_bytes: shm_size.and_then(|size| size.try_into().ok()).unwrap_or(0),
        ulimits: ulimits(&mut section, log),
        entitlements,
        ..BuildSpec::default()
    };

    let contexts = section.pairs("additional_contexts");
    let additional_contexts = contexts
        .map(|(key, context)| (key.name.clone(), context.unwrap_or_default().to_owned()))
        .collect();
    // Docker Compose prints an empty value unchanged but builds with the default.
    let dockerfile = section.text("dockerfile");
    let dockerfile =
        dockerfile.map(|name| if name.is_empty() { "Dockerfile".to_owned() } else { name });

    let converted = ServiceBuild {
        service: index,
        name: service.name.clone(),
        context: section.text("context").unwrap_or_default(),
        additional_contexts,
        dockerfile: dockerfile.filter(|_| spec.dockerfile.is_none()),
        spec,
        secret_files,
        ssh: section.texts("ssh").iter().map(|text| ssh(text)).collect(),
        only_missing: !matches!(node.text_of("pull_policy"), None | Some("" | "build" | "never")),
        location,
    };
    section.finish(log);
    converted
}

fn warn_of_ineffective_keys(section: &mut Section<'_>, build: &Node, log: &mut Log) {
    for (key, rule) in [
        ("provenance", "attestations are not generated; see the image history for the build steps"),
        ("sbom", "attestations are not generated"),
    ] {
        match section.location_of(key).and(build.text_of(key)) {
            Some("" | "false") => section.ignore(&[key]),
            _ => section.warn_no_effect(key, rule, log),
        }
    }

    let rule = "it applies only to Windows containers";
    section.warn_no_effect_if("isolation", |text| text != "default", rule, log);
    section.ignore(&["isolation"]);
}

/// Returns the service's image reference as `NAME:TAG`.
fn image(node: &Node, service: &StackService, log: &mut Log) -> String {
    let task = service.spec.iter().flat_map(|spec| &spec.task);
    let name = task.flat_map(|task| &task.container).map(|container| container.image.as_str());
    let name = name.collect::<String>();
    if let Some(node) = node.get("image").filter(|_| name.contains('@')) {
        let rule = "cannot contain a digest when the image is built; remove the digest";
        log.error(node.location, format!("services.{}.image: {rule}", service.name));
    }
    image_name::with_default_tag(&name)
}

/// Validates the network for `RUN` steps. As in Compose, a name refers to an existing network, not
/// to a key of the project's `networks`.
fn network(text: &str) -> Result<String, ValueError> {
    let name = text.strip_prefix("container:").unwrap_or(text);
    match name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c)) {
        true => Ok(text.to_owned()),
        false => {
            Err(ValueError::invalid("build network", text, "default, host, none or a network name"))
        }
    }
}

/// Returns the target platforms: `build.platforms`, or else the service's `platform`.
fn platforms(section: &mut Section<'_>, service: &Node, log: &mut Log) -> Vec<Platform> {
    let path = section.key_path("platforms");
    let mut platforms = Vec::new();
    for item in section.items("platforms") {
        match platform(item.as_text().unwrap_or_default()) {
            Ok(platform) => platforms.push(platform),
            Err(rule) => log.error(item.location, format!("{path}: {rule}")),
        }
    }
    if platforms.is_empty() {
        // An invalid `platform` is reported when the service is converted.
        platforms.extend(service.text_of("platform").and_then(|text| platform(text).ok()));
    }
    platforms
}

/// Splits a normalized `ssh` entry, `default` or `NAME: PATH`, into an ID and a socket path.
fn ssh(text: &str) -> (String, String) {
    let (id, socket) = text.split_once(": ").unwrap_or((text, ""));
    (id.to_owned(), socket.to_owned())
}

/// Returns the inline and environment build secrets, and the `(id, path)` of the file-based ones.
fn secrets(
    project: &Project,
    section: &mut Section<'_>,
    log: &mut Log,
) -> (Vec<BuildSecret>, Vec<(String, String)>) {
    let path = section.key_path("secrets");
    let mut secrets = Vec::new();
    let mut files = Vec::new();
    for item in section.items("secrets") {
        let mut reference = Section::new(&path, item);
        for key in ["uid", "gid", "mode"] {
            reference.warn_no_effect(
                key,
                "set it on RUN --mount=type=secret in the Dockerfile",
                log,
            );
        }
        let source = reference.text("source").unwrap_or_default();
        let id = reference.text("target").unwrap_or_else(|| source.clone());
        reference.finish(log);

        // An undefined secret has already been reported.
        let Some(secret) = project.root.get("secrets").and_then(|all| all.get(&source)) else {
            continue;
        };
        let variable = secret.text_of("environment");
        let variable =
            variable.and_then(|name| project.environments.for_node(secret).get_build_secret(name));
        match (secret.text_of("file"), variable.map(String::as_str).or(secret.text_of("content"))) {
            (Some(file), _) => files.push((id, file.to_owned())),
            (None, Some(data)) => secrets.push(BuildSecret { id, data: data.into() }),
            _ if secret.is_true("external") => {
                let rule = "external secrets are not available to builds; use a file or environment \
                     secret";
                log.error(item.location, format!("{path}: {source:?}: {rule}"));
            }
            _ => {
                if let Some(name) = secret.text_of("environment") {
                    let rule = format!("the variable {name} is not set");
                    log.error(item.location, format!("{path}: {source:?}: {rule}"));
                }
            }
        }
    }
    (secrets, files)
}
