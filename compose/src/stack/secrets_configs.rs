//! `secrets:` and `configs:` at the top level.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use shoal_proto::v1::{PayloadKind, PayloadSpec, StackPayload, StackService};

use crate::Project;
use crate::diagnostic::{Diagnostic, Log};
use crate::load::Environment;
use crate::mapping_reader::Section;
use crate::tree::{Key, Node, weight_of};

/// A file with the data of a secret or config. Who has files reads it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PayloadFile {
    /// Which of the spec's payloads, from 0.
    pub payload: usize,
    /// Absolute.
    pub path: String,
    /// So many bytes it may have.
    pub limit: usize,
    /// Where the compose file names it.
    place: Diagnostic,
}

impl PayloadFile {
    /// What is wrong with it, shown where the compose file names it.
    #[must_use]
    pub fn diagnostic(&self, rule: impl Display) -> Diagnostic {
        let message = format!("{}: {rule}", self.place.message);
        Diagnostic { message, ..self.place.clone() }
    }
}

/// A secret or config of the file, be it used or not.
pub(super) struct Declared {
    payload: StackPayload,
    file: Option<PayloadFile>,
}

pub(super) fn read<'a>(
    project: &Project,
    kind: PayloadKind,
    payloads: impl Iterator<Item = (&'a Key, &'a Node)>,
    log: &mut Log,
) -> Vec<Declared> {
    let read = payloads.filter_map(|(key, node)| {
        let path = format!("{kind}s.{}", key.name);
        node.as_map()?;
        // The name is a file's, unless the service says otherwise.
        if matches!(key.name.as_str(), "." | "..") {
            log.error(key.place, format!("{path}: is no name of a file"));
            return None;
        }
        let environment = project.environments.of(node);
        Some(declared(environment, kind, &key.name, Section::of(&path, node), log))
    });
    read.collect()
}

/// Full names by keys.
pub(super) fn names(declared: &[Declared]) -> BTreeMap<String, String> {
    let payloads = declared.iter().map(|declared| &declared.payload);
    payloads
        .map(|payload| {
            let name = payload.spec.as_ref().map(|spec| spec.name.clone());
            (payload.key.clone(), name.unwrap_or_default())
        })
        .collect()
}

/// Those that services use and those made elsewhere, and the files with their data.
pub(super) fn kept(
    declared: impl Iterator<Item = Declared>,
    services: &[StackService],
) -> (Vec<StackPayload>, Vec<PayloadFile>) {
    let used: BTreeSet<(PayloadKind, &str)> = services
        .iter()
        .flat_map(|service| service.spec.iter().flat_map(|spec| &spec.task))
        .flat_map(|task| task.container.iter().flat_map(|container| &container.payloads))
        .map(|reference| (reference.kind(), reference.payload_id.as_str()))
        .collect();
    let (mut payloads, mut files) = (Vec::new(), Vec::new());
    for Declared { payload, file } in declared {
        let kind = payload.spec.as_ref().map(PayloadSpec::kind).unwrap_or_default();
        if payload.external || used.contains(&(kind, payload.key.as_str())) {
            files.extend(file.map(|file| PayloadFile { payload: payloads.len(), ..file }));
            payloads.push(payload);
        }
    }
    (payloads, files)
}

/// In bytes, as in Swarm.
fn limit(kind: PayloadKind) -> usize {
    match kind {
        PayloadKind::Secret => 512_000,
        _ => 1_024_000,
    }
}

/// One that was made elsewhere is as it was made; another one needs data.
fn check(kind: PayloadKind, section: &Section<'_>, external: Option<bool>, log: &mut Log) {
    const SOURCES: [&str; 4] = ["file", "environment", "content", "driver"];
    // Where nothing is said of it, the project has been refused before.
    if external == Some(false) && !SOURCES.into_iter().any(|key| section.has(key)) {
        let path = section.path();
        log.error(section.place(), format!("{path}: has no data, and is not external"));
    }
    for key in SOURCES.into_iter().chain(["labels", "template_driver"]) {
        if let (Some(true), Some(place)) = (external, section.place_of(key)) {
            let rule = format!("an external {kind} has its own; leave it out");
            log.error(place, format!("{}: {rule}", section.at(key)));
        }
    }
}

fn declared(
    environment: &Environment,
    kind: PayloadKind,
    key: &str,
    mut section: Section<'_>,
    log: &mut Log,
) -> Declared {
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
        other => Err(format!("{other:?} is no template driver; want golang")),
    });
    spec.is_template = driver.is_some();
    let why = "the cluster keeps the data itself; give them by file or environment, or make it with ctl \
               and declare it external";
    ["driver", "driver_opts"].into_iter().for_each(|key| section.refuse(key, why, log));
    let data = data(environment, kind, &mut section, log);
    // Many can be of one variable.
    let data = data.filter(|data| log.admit(section.place(), weight_of(data.len())).is_some());
    let data = data.unwrap_or_default();
    let place = section.place_of("file").map(|place| log.diagnostic(place, section.at("file")));
    let file = place.zip(section.text("file"));
    let file =
        file.map(|(place, path)| PayloadFile { payload: 0, path, limit: limit(kind), place });
    section.finish(log);
    let payload = StackPayload {
        key: key.to_owned(),
        spec: Some(spec),
        external: external.unwrap_or(false),
        data,
    };
    Declared { payload, file }
}

/// What is in the compose file itself or in the caller's environment.
fn data(
    environment: &Environment,
    kind: PayloadKind,
    section: &mut Section<'_>,
    log: &mut Log,
) -> Option<Vec<u8>> {
    let limited = |text: &str| match (text.len(), limit(kind)) {
        (size, limit) if size > limit => {
            Err(format!("it has {size} bytes; a {kind} has {limit} at the most"))
        }
        _ => Ok(text.as_bytes().to_vec()),
    };
    let value = section.parsed("environment", log, |name| match environment.get(name) {
        Some(value) => limited(value),
        None => Err(format!("the variable {name} is not set")),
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
    fn what_is_too_large_is_refused() {
        for (kind, source, limit) in [
            ("secrets", "environment: VALUE", 512_000),
            ("configs", "environment: VALUE", 1_024_000),
            ("configs", "content: $VALUE", 1_024_000),
        ] {
            let loaded = read(kind, source, &"a".repeat(limit)).unwrap();
            assert_eq!(loaded.spec.payloads[0].data.len(), limit, "{source}");
            let error = read(kind, source, &"a".repeat(limit + 1)).unwrap_err();
            assert!(error.contains(&format!("it has {} bytes", limit + 1)), "{error}");
        }
    }

    #[test]
    fn a_file_is_refused_where_it_is_named() {
        let loaded = read("secrets", "file: ./data", "").unwrap();
        let shown = loaded.files[0].diagnostic("no such file").to_string();
        let expected = "compose.yml:2:24: secrets.data.file: no such file\n 2 | secrets: ";
        assert!(shown.starts_with(expected), "{shown}");
    }
}
