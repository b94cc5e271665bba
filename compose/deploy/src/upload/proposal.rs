//! Works out how a project's variables and env files would change with one value, so that no client
//! needs a parser for env files or interpolation.

use std::collections::{BTreeMap, BTreeSet};

use shoal_compose::dotenv::{self, Format};
use shoal_compose::template::{self, Template};
use shoal_compose::text::decode;
use shoal_proto::v1::{ComposeProject, ProjectFile, ProposeEditRequest, ProposeEditResponse};
use tonic::Status;

use super::environment::env_file_names;
use super::limits;

const BYTE_ORDER_MARK: &str = "\u{feff}";
/// Maximum number of bytes of env files that one proposal parses and writes. A small request can name
/// many files and variables, and its work delays all uploads and Git syncs.
const MAX_EDITED_BYTES: usize = 8 << 20;

/// Counts the bytes that a proposal has parsed and written.
#[derive(Default)]
struct Budget {
    spent: usize,
}

impl Budget {
    fn charge(&mut self, bytes: usize) -> Result<(), Status> {
        self.spent += bytes;
        if self.spent <= MAX_EDITED_BYTES {
            return Ok(());
        }
        Err(Status::invalid_argument(format!(
            "the change affects more than {} MiB of env files; edit the files directly",
            MAX_EDITED_BYTES >> 20
        )))
    }
}

/// Answers `request`.
///
/// # Errors
///
/// Fails if the project exceeds the limits of an upload, the change exceeds [`MAX_EDITED_BYTES`], or
/// a file cannot hold the value.
pub(super) fn propose(request: ProposeEditRequest) -> Result<ProposeEditResponse, Status> {
    let ProposeEditRequest { project, template, current, value, name, env_files } = request;
    let project = project.unwrap_or_default();
    limits::check_project(&project)?;

    let is_raw: BTreeMap<&str, bool> =
        env_files.iter().map(|file| (file.path.as_str(), file.raw)).collect();
    let mut response = ProposeEditResponse::default();
    let mut budget = Budget::default();
    let mut referenced = BTreeSet::<String>::new();
    let mut assigned = BTreeSet::<String>::new();
    for file in &project.files {
        let Ok(text) = decode(&file.content) else { continue };
        referenced.extend(template::referenced_names(&text));
        assigned.extend(dotenv::entries(&text).iter().map(|entry| entry.name.to_owned()));

        let Some(&raw) = is_raw.get(file.path.as_str()) else { continue };
        let format = if raw { Format::Raw } else { Format::Compose };
        let edited = match &value {
            Some(value) => change(
                file,
                format,
                [name.as_str(), current.as_str(), value.as_str()],
                &mut budget,
            )?,
            None => dotenv::remove(&text, format, &name).map(|text| with_text(file, &text)),
        };
        response.env_files.extend(edited);
    }
    response.referenced_variables = referenced.into_iter().collect();
    response.assigned_variables = assigned.into_iter().filter(|name| !name.is_empty()).collect();

    let parsed = Template::parse(&template);
    response.template_matches = parsed.matches(&current);
    let Some(value) = value else { return Ok(response) };
    response.template = parsed.rewrite(&current, &value);
    response.keeps_references = response.template != template::escape(&value);
    response.assignments = parsed.solve(&current, &value);

    if !response.assignments.is_empty() {
        let mut project = project;
        for (name, value) in &response.assignments {
            let old = parsed.expansion(name, &current).unwrap_or_default();
            assign(&mut project, name, old, value, &mut budget)?;
        }
        response.assigned_project = Some(project);
    }
    Ok(response)
}

/// Sets an interpolation variable in the env file that supplies it, or else in the project.
fn assign(
    project: &mut ComposeProject,
    name: &str,
    current: &str,
    value: &str,
    budget: &mut Budget,
) -> Result<(), Status> {
    let paths: Vec<String> = if project.variables.contains_key(name) {
        Vec::new()
    } else {
        env_file_names(project).into_iter().map(str::to_owned).collect()
    };

    for path in paths.iter().rev() {
        let Some(file) = project.files.iter_mut().find(|file| file.path == *path) else { continue };
        if let Some(edited) = change(file, Format::Compose, [name, current, value], budget)? {
            *file = edited;
            return Ok(());
        }
    }
    project.variables.insert(name.to_owned(), value.to_owned());
    Ok(())
}

/// Returns `file` with another value, if it assigns the variable.
fn change(
    file: &ProjectFile,
    format: Format,
    [name, current, value]: [&str; 3],
    budget: &mut Budget,
) -> Result<Option<ProjectFile>, Status> {
    budget.charge(file.content.len())?;
    let text = decode(&file.content).unwrap_or_default();
    let changed = dotenv::change(&text, format, name, current, value).map_err(|error| {
        Status::invalid_argument(format!("cannot set {name} in {}: {error}", file.path))
    })?;
    budget.charge(changed.as_ref().map_or(0, String::len))?;
    Ok(changed.map(|text| with_text(file, &text)))
}

fn with_text(file: &ProjectFile, text: &str) -> ProjectFile {
    let has_mark = file.content.starts_with(BYTE_ORDER_MARK.as_bytes());
    let mark = if has_mark { BYTE_ORDER_MARK } else { "" };
    ProjectFile { content: format!("{mark}{text}").into(), ..file.clone() }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::EnvFileReference;

    use super::*;

    fn file(path: &str, text: &str) -> ProjectFile {
        ProjectFile { path: path.to_owned(), content: text.to_owned().into(), executable: false }
    }

    #[test]
    fn a_variable_changes_where_it_is_set() {
        let new_tag = |project: ComposeProject| {
            let request = ProposeEditRequest {
                project: Some(project),
                template: "app:${TAG:-1}".to_owned(),
                current: "app:2".to_owned(),
                value: Some("app:3".to_owned()),
                ..ProposeEditRequest::default()
            };
            let response = propose(request).unwrap();
            assert_eq!((response.template.as_str(), response.keeps_references), ("app:3", false));
            response.assigned_project.unwrap()
        };
        let files = vec![file(".env", "\u{feff}TAG=2 # pinned\n")];
        let project = ComposeProject { files: files.clone(), ..ComposeProject::default() };
        assert_eq!(new_tag(project.clone()).files, [file(".env", "\u{feff}TAG=3 # pinned\n")]);

        for (name, value) in [("TAG", "2"), ("COMPOSE_DISABLE_ENV_FILE", "1")] {
            let variables = [(name.to_owned(), value.to_owned())].into();
            let changed = new_tag(ComposeProject { variables, ..project.clone() });
            assert_eq!((&changed.files, changed.variables["TAG"].as_str()), (&files, "3"));
        }
    }

    #[test]
    fn a_small_request_cannot_cause_much_output_or_parsing() {
        let paths = Vec::from_iter((0..500).map(|number| number.to_string()));
        let files = paths.iter().map(|path| file(path, "A=1\n")).collect();
        let named = |path: &String| EnvFileReference { path: path.clone(), raw: false };
        let many_files = ProposeEditRequest {
            project: Some(ComposeProject { files, ..ComposeProject::default() }),
            name: "A".to_owned(),
            current: "1".to_owned(),
            value: Some("x".repeat(200_000)),
            env_files: paths.iter().map(named).collect(),
            ..ProposeEditRequest::default()
        };
        let many_passes = ProposeEditRequest {
            project: Some(ComposeProject {
                files: vec![file("big", &format!("#{}\n", "x".repeat(1 << 20)))],
                env_files: vec!["big".to_owned(); 32],
                ..ComposeProject::default()
            }),
            template: "$A".to_owned(),
            current: "1".to_owned(),
            value: Some("2".to_owned()),
            ..ProposeEditRequest::default()
        };

        for request in [many_files, many_passes] {
            let refusal = propose(request).unwrap_err();
            assert!(refusal.message().contains("more than 8 MiB"), "{refusal}");
        }
    }

    #[test]
    fn a_removal_returns_only_the_named_files_that_have_the_variable() {
        let files = vec![file("a", "A=1\nB=$C $$D\n"), file("b", "B=1\n"), file("other", "A=1\n")];
        let named = |path: &str| EnvFileReference { path: path.to_owned(), raw: false };
        let request = ProposeEditRequest {
            project: Some(ComposeProject { files, ..ComposeProject::default() }),
            name: "A".to_owned(),
            env_files: vec![named("a"), named("b"), named("missing")],
            ..ProposeEditRequest::default()
        };
        let response = propose(request).unwrap();
        assert_eq!(response.env_files, [file("a", "B=$C $$D\n")]);
        assert_eq!(response.referenced_variables, ["C"]);
        assert_eq!(response.assigned_variables, ["A", "B"]);
    }
}
