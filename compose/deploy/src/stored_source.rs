//! Captures the source that is stored with a revision, from which an upload can deploy it again.
//!
//! It has the text files, the [`variables`] that no file supplies, and small [`mounted`] files.
//! Secrets, large paths and images are already in the cluster, so it only names them.

pub(crate) mod mounted;
pub(crate) mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::{ServiceBuild, SourceFile, Stack, clean_path};
use shoal_proto::v1::{
    BuildSpec, ComposeProject, ImageOrigin, ProjectFile, SourceBuild, StackPayload, StackSource,
};

use crate::ProjectSource;

/// The file that supplies variables by default.
pub(crate) const ENV_FILE: &str = ".env";
/// The variable that keeps [`ENV_FILE`] from supplying variables.
pub(crate) const DISABLE_ENV_FILE: &str = "COMPOSE_DISABLE_ENV_FILE";
/// The first protocol version whose managers accept [`StackSource::fixed_images`].
const FIRST_PROTOCOL_WITH_FIXED_IMAGES: u32 = 12;

/// Returns the source of `stack` without its mounts. Only built images may be pinned so far.
pub(crate) fn capture(source: &impl ProjectSource, stack: &Stack) -> StackSource {
    let dir = source.load_options(None).working_dir;
    let payload_files = stack.files.iter().filter_map(|file| {
        Some((payload_key(stack.spec.payloads.get(file.payload)?), relative(dir, &file.path)))
    });
    let builds = stack.builds.iter().map(|build| SourceBuild {
        fingerprint: fingerprint(build),
        digest: built_digest(stack, build).unwrap_or_default().to_owned(),
        ..source.build_inputs(build).unwrap_or_default()
    });

    let project = project(source, stack);
    let mut file_variables = stack.used_variables();
    file_variables.retain(|name, _| !project.variables.contains_key(name));

    StackSource {
        project: Some(project),
        file_variables,
        mounted_files: Vec::new(),
        directory: dir.to_owned(),
        payload_files: payload_files.collect(),
        mounts: Vec::new(),
        uploaded: false,
        commit: source.git_sync().map(|(_, commit)| commit),
        builds: builds.collect(),
        known_notices: Vec::new(),
        unless_stopped: Vec::new(),
        fixed_images: Vec::new(),
    }
}

/// Returns the full names of the services with `restart: unless-stopped`.
pub(crate) fn unless_stopped(stack: &Stack) -> Vec<String> {
    let services = stack.services_with_restart("unless-stopped");
    services.into_iter().map(|service| format!("{}_{service}", stack.spec.name)).collect()
}

/// Returns the images whose digests the files have chosen, if a cluster of `protocol` stores them.
pub(crate) fn fixed_images(stack: &Stack, protocol: u32) -> Vec<String> {
    if protocol < FIRST_PROTOCOL_WITH_FIXED_IMAGES {
        return Vec::new();
    }
    let images: BTreeSet<&str> = stack.images_with_digest().collect();
    images.into_iter().map(str::to_owned).collect()
}

fn project(source: &impl ProjectSource, stack: &Stack) -> ComposeProject {
    let options = source.load_options(None);
    let texts =
        stack.texts.iter().map(|(path, text)| (relative(options.working_dir, path), text.clone()));
    let mut texts: BTreeMap<String, String> = texts.collect();

    let mut compose_files = Vec::new();
    for file in source.compose_files() {
        // The location of a top-level file has no effect, and may be relative to any directory.
        let mut name = match file.path.as_str() {
            "-" => "compose.yaml".to_owned(),
            path if path.starts_with('/') => relative(options.working_dir, path),
            path => path.rsplit('/').next().unwrap_or(path).to_owned(),
        };
        // Rename the file if a different file already has its name.
        while texts.get(&name).is_some_and(|other| **other != *file.text) {
            name.insert(0, '_');
        }
        texts.insert(name.clone(), file.text.to_string());
        compose_files.push(name);
    }

    let sources = source.env_files();
    let name = |file: &SourceFile| relative(options.working_dir, &file.path);
    for file in &sources {
        // For a service that reads it, a Git source has added the names of its variables.
        texts.entry(name(file)).or_insert_with(|| file.text.to_string());
    }
    let mut env_files: Vec<String> = sources.iter().map(name).collect();
    // An empty list stands for the default file.
    if env_files == [ENV_FILE] {
        env_files.clear();
    }

    let (variables, profiles) = variables::to_store(source, stack, &sources, &texts);
    let files = texts.into_iter().map(|(path, text)| ProjectFile {
        path,
        content: text.into_bytes(),
        executable: false,
    });
    let mut files: Vec<ProjectFile> = files.collect();
    // The compose files come first, in merge order.
    files.sort_by_key(|file| {
        compose_files.iter().position(|name| *name == file.path).unwrap_or(usize::MAX)
    });
    ComposeProject { compose_files, files, variables, profiles, env_files }
}

fn built_digest<'a>(stack: &'a Stack, build: &ServiceBuild) -> Option<&'a str> {
    let task = stack.spec.services.get(build.service)?.spec.as_ref()?.task.as_ref()?;
    let (_, digest) = task.container.as_ref()?.image.split_once('@')?;
    (task.image_origin() == ImageOrigin::Local).then_some(digest)
}

/// Hashes the settings of a build section, except for its secrets.
pub(crate) fn fingerprint(build: &ServiceBuild) -> String {
    let spec = BuildSpec { secrets: Vec::new(), ..build.spec.clone() };
    let mut hasher = Sha256::new_with_prefix(spec.encode_length_delimited_to_vec());
    let contexts = build.additional_contexts.iter().flat_map(|(name, context)| [name, context]);
    for text in [&build.context].into_iter().chain(&build.dockerfile).chain(contexts) {
        hasher.update(text.encode_length_delimited_to_vec());
    }
    hex::encode(hasher.finalize())
}

/// Returns the key of a secret or config in [`StackSource::payload_files`].
pub(crate) fn payload_key(payload: &StackPayload) -> String {
    payload.spec.as_ref().map(|spec| format!("{}/{}", spec.kind(), spec.name)).unwrap_or_default()
}

/// Returns the rest of `path` if it is `dir` or is inside it.
pub(crate) fn below<'a>(dir: &str, path: &'a str) -> Option<&'a str> {
    Path::new(path).strip_prefix(dir).ok()?.to_str()
}

/// Makes an absolute path relative to the project directory, unless it is outside.
#[must_use]
pub fn relative(dir: &str, path: &str) -> String {
    let path = clean_path(path);
    match below(&clean_path(dir), &path) {
        Some("") => ".".to_owned(),
        Some(rest) => rest.to_owned(),
        None => path,
    }
}

/// Reverses [`relative`].
#[must_use]
pub fn absolute(dir: &str, path: &str) -> String {
    if path.starts_with('/') { clean_path(path) } else { clean_path(&format!("{dir}/{path}")) }
}

/// Replaces the project directory `dir` with `.` in the paths of a message.
#[must_use]
pub fn shorten_paths(dir: &str, message: &str) -> String {
    let mut short = String::new();
    let mut copied = 0;
    let is_boundary =
        |next: Option<char>, delimiters: &str| next.is_none_or(|next| delimiters.contains(next));
    for (start, _) in message.match_indices(dir).filter(|_| dir.len() > 1) {
        let end = start + dir.len();
        if is_boundary(message[..start].chars().next_back(), " \n\"(")
            && is_boundary(message[end..].chars().next(), "/ \":;,")
        {
            short.extend([&message[copied..start], "."]);
            copied = end;
        }
    }
    short + &message[copied..]
}
