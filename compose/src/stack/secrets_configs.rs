//! Converts the top-level `secrets:` and `configs:` sections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use shoal_proto::v1::{PayloadKind, PayloadSpec, StackPayload, StackService, StackVolume};

use crate::Project;
use crate::diagnostic::{Diagnostic, Log, MissingInput};
use crate::environment::Environment;
use crate::mapping_reader::Section;
use crate::syntax_tree::{Key, Node, SourceLocation, weight_of};

/// A file that holds the data of a secret or config. The caller must read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PayloadFile {
    /// Index into the stack spec's payloads.
    pub payload: usize,
    /// Absolute path of the file.
    pub path: String,
    /// Maximum file size in bytes.
    pub limit: usize,
    /// Location of the `file:` attribute.
    location: Diagnostic,
}

impl PayloadFile {
    /// Creates a diagnostic that points at the `file:` attribute.
    #[must_use]
    pub fn diagnostic(&self, rule: impl Display) -> Diagnostic {
        let message = format!("{}: {rule}", self.location.message);
        Diagnostic { message, ..self.location.clone() }
    }
}

/// A declared secret or config, which may be unused.
pub(super) struct DeclaredPayload {
    payload: StackPayload,
    file: Option<PayloadFile>,
    /// The variable that holds the data, if any.
    variable: Option<String>,
    /// The location, attribute path and error of an unset source variable, which matters only if the
    /// payload is used.
    unset: Option<(SourceLocation, String, String)>,
}

pub(super) fn read<'a>(
    project: &Project,
    kind: PayloadKind,
    payloads: impl Iterator<Item = (&'a Key, &'a Node)>,
    log: &mut Log,
) -> Vec<DeclaredPayload> {
    let read = payloads.filter_map(|(key, node)| {
        let path = format!("{kind}s.{}", key.name);
        // Skip entries that are not mappings.
        node.as_map()?;
        // The key is the default file name in the container.
        if matches!(key.name.as_str(), "." | "..") {
            log.error(key.location, format!("{path}: is not a valid file name"));
            return None;
        }
        let environment = project.environments.for_node(node);
        Some(read_payload(environment, kind, &key.name, Section::new(&path, node), log))
    });
    read.collect()
}

/// Maps compose keys to cluster-wide names.
pub(super) fn names(declared: &[DeclaredPayload]) -> BTreeMap<String, String> {
    let payloads = declared.iter().map(|declared| &declared.payload);
    payloads
        .map(|payload| {
            let name = payload.spec.as_ref().map(|spec| spec.name.clone());
            (payload.key.clone(), name.unwrap_or_default())
        })
        .collect()
}

/// Returns the secrets and configs that are used, with the files that hold their data.
pub(super) fn retain_used(
    environment: &Environment,
    declared: impl Iterator<Item = DeclaredPayload>,
    services: &[StackService],
    volumes: &[StackVolume],
    log: &mut Log,
) -> (Vec<StackPayload>, Vec<PayloadFile>) {
    let routes = services.iter().flat_map(|service| &service.spec).flat_map(|spec| &spec.routes);
    let used: BTreeSet<(PayloadKind, &str)> = services
        .iter()
        .flat_map(|service| service.spec.iter().flat_map(|spec| &spec.task))
        .flat_map(|task| task.container.iter().flat_map(|container| &container.payloads))
        .chain(routes.flat_map(|route| route.secrets()))
        .map(|reference| (reference.kind(), reference.payload_id.as_str()))
        .collect();
    let for_backups: BTreeSet<(PayloadKind, &String)> = volumes
        .iter()
        .filter_map(|volume| volume.backup.as_ref()?.repository.as_ref())
        .flat_map(|repository| [&repository.password_secret, &repository.credentials_secret])
        .map(|name| (PayloadKind::Secret, name))
        .collect();

    let mut payloads = Vec::new();
    let mut files = Vec::new();
    for DeclaredPayload { payload, file, unset, variable } in declared {
        let kind = payload.spec.as_ref().map(PayloadSpec::kind).unwrap_or_default();
        let is_used = used.contains(&(kind, payload.key.as_str()))
            || payload.spec.as_ref().is_some_and(|spec| for_backups.contains(&(kind, &spec.name)));

        match unset {
            Some((location, path, rule)) if is_used => {
                let name = variable.clone().unwrap_or_default();
                log.record_missing(MissingInput::RequiredVariable { name, hint: String::new() });
                log.error(location, format!("{path}: {rule}"));
            }
            Some((location, path, rule)) => log.warn_at(location, &path, &rule),
            None => {}
        }
        if is_used {
            if let Some(name) = variable {
                // `get` records the variable as used. Until now it was only peeked at, because it
                // may be just a build secret.
                environment.get(&name);
            }
            files.extend(file.map(|file| PayloadFile { payload: payloads.len(), ..file }));
            payloads.push(payload);
        }
    }
    (payloads, files)
}

/// Returns the maximum size in bytes of a secret or config, as in Swarm.
fn limit(kind: PayloadKind) -> usize {
    match kind {
        PayloadKind::Secret => 512_000,
        _ => 1_024_000,
    }
}

/// Checks that a secret or config is either external without creation options, or has a data
/// source.
fn check(kind: PayloadKind, section: &Section<'_>, external: Option<bool>, log: &mut Log) {
    const SOURCES: [&str; 4] = ["file", "environment", "content", "driver"];
    // If `external` is absent, project validation has already reported the missing source.
    if external == Some(false) && !SOURCES.into_iter().any(|key| section.has(key)) {
        let path = section.path();
        log.error(section.location(), format!("{path}: has no data, and is not external"));
    }
    for key in SOURCES.into_iter().chain(["labels", "template_driver"]) {
        if let (Some(true), Some(location)) = (external, section.location_of(key)) {
            let rule = format!("cannot be set on an external {kind}; remove it");
            log.error(location, format!("{}: {rule}", section.key_path(key)));
        }
    }
}

/// Converts one entry of `secrets:` or `configs:`.
fn read_payload(
    environment: &Environment,
    kind: PayloadKind,
    key: &str,
    mut section: Section<'_>,
    log: &mut Log,
) -> DeclaredPayload {
    let external = section.flag("external");
    check(kind, &section, external, log);
    let mut spec = PayloadSpec {
        name: section.text("name").unwrap_or_default(),
        labels: section.labels("labels"),
        ..PayloadSpec::default()
    };
    spec.set_kind(kind);

    let driver = section.parsed("template_driver", log, |text| match text {
        "golang" => Ok(()),
        other => Err(format!("unknown template driver {other:?}: expected golang")),
    });
    spec.is_template = driver.is_some();
    let reason = "drivers are not supported; use file or environment, or create the secret with ctl and \
         declare it external";
    ["driver", "driver_opts"].into_iter().for_each(|key| section.reject(key, reason, log));

    let variable = section.entries().find(|(key, _)| *key == "environment");
    let unset = variable.and_then(|(key, node)| {
        let name = node.as_text().filter(|name| environment.peek(name).is_none())?;
        Some((node.location, section.key_path(key), format!("the variable {name} is not set")))
    });
    let variable = variable.and_then(|(_, node)| node.as_text()).map(str::to_owned);

    let data = data(environment, kind, &mut section, log);
    // Many entries can copy the same variable, so each copy counts toward the project size limit.
    let data = data.filter(|data| log.charge(section.location(), weight_of(data.len())).is_some());
    let data = data.unwrap_or_default();

    let location = section
        .location_of("file")
        .map(|location| log.diagnostic(location, section.key_path("file")));
    let file = location.zip(section.text("file"));
    // `retain_used` sets the payload index.
    let file =
        file.map(|(location, path)| PayloadFile { payload: 0, path, limit: limit(kind), location });
    section.finish(log);

    let payload = StackPayload {
        key: key.to_owned(),
        spec: Some(spec),
        external: external.unwrap_or(false),
        data,
        keep_data: false,
    };
    DeclaredPayload { payload, file, unset, variable }
}

/// Returns the data from `environment:` or `content:`, if either is set.
fn data(
    environment: &Environment,
    kind: PayloadKind,
    section: &mut Section<'_>,
    log: &mut Log,
) -> Option<Vec<u8>> {
    let limited = |text: &str| match (text.len(), limit(kind)) {
        (size, limit) if size > limit => {
            Err(format!("the data is {size} bytes; the maximum for a {kind} is {limit}"))
        }
        _ => Ok(text.as_bytes().to_vec()),
    };
    let value = section.parsed("environment", log, |name| {
        limited(environment.peek(name).map_or("", String::as_str))
    });
    let content = section.parsed("content", log, limited);
    value.or(content)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{LoadOptions, SourceFile, Stack, load_stack};

    fn read(kind: &str, source: &str, value: &str) -> Result<Stack, String> {
        let service = format!("services: {{web: {{image: nginx, {kind}: [data]}}}}");
        let text = format!("{service}\n{kind}: {{data: {{{source}}}}}\n");
        let source = SourceFile::new("compose.yml", text);
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv/shop",
            environment: &BTreeMap::from([("VALUE".to_owned(), value.to_owned())]),
            profiles: &[],
        };
        let none = |_: &str| Err(std::io::ErrorKind::NotFound.into());
        load_stack(vec![source], &options, &none).map_err(|errors| errors.to_string())
    }

    #[test]
    fn rejects_oversized_data() {
        for (kind, source, limit) in [
            ("secrets", "environment: VALUE", 512_000),
            ("configs", "environment: VALUE", 1_024_000),
            ("configs", "content: $VALUE", 1_024_000),
        ] {
            let loaded = read(kind, source, &"a".repeat(limit)).unwrap();
            assert_eq!(loaded.spec.payloads[0].data.len(), limit, "{source}");
            let error = read(kind, source, &"a".repeat(limit + 1)).unwrap_err();
            assert!(error.contains(&format!("the data is {} bytes", limit + 1)), "{error}");
        }
    }

    #[test]
    fn file_error_points_at_file_attribute() {
        let loaded = read("secrets", "file: ./data", "").unwrap();
        let shown = loaded.files[0].diagnostic("no such file").to_string();
        let expected = "compose.yml:2:24: secrets.data.file: no such file\n 2 | secrets: ";
        assert!(shown.starts_with(expected), "{shown}");
    }
}
