//! Loads a project and the files that it refers to. Needs no agent.

use std::io::ErrorKind;

use shoal_compose::{Diagnostic, Errors, PayloadFile, Stack};
use shoal_rpc::newer_client::MAX_REQUEST;

use crate::stored_source::{payload_key, relative, variables};
use crate::{DeployError, ProjectSource, project_mounts, request_size};

/// Parses the project's compose files. `name` overrides the project's name.
///
/// # Errors
/// Returns [`DeployError::InvalidProject`] if the files are invalid or use unsupported features.
pub fn load(source: &impl ProjectSource, name: Option<&str>) -> Result<Stack, DeployError> {
    let read = |path: &str| source.read_text(path);
    let mut stack =
        shoal_compose::load_stack(source.compose_files(), &source.load_options(name), &read)
            .map_err(|errors| DeployError::InvalidProject { errors })?;
    stack.warnings.extend(variables::hidden_values(source));
    Ok(stack)
}

/// Reads file-based secrets and configs into `stack`, and checks that mounted project files exist.
///
/// # Errors
/// Returns [`DeployError::InvalidProject`] with a diagnostic for each unusable file. Stops at the
/// file with which the data no longer fits in a request.
pub fn read_files(source: &impl ProjectSource, stack: &mut Stack) -> Result<(), DeployError> {
    let mut errors = Errors::default();
    let mut total_bytes = 0;
    for file in &stack.files {
        if let Some(deployed) = source.inherited(&file.path)
            && let Some(payload) = stack.spec.payloads.get_mut(file.payload)
            && deployed.payload_files.get(&payload_key(payload))
                == Some(&relative(&deployed.directory, &file.path))
        {
            payload.keep_data = true;
            continue;
        }

        match (read_payload(source, stack, file), stack.spec.payloads.get_mut(file.payload)) {
            (Ok(data), Some(payload)) => {
                total_bytes += data.len();
                payload.data = data;
            }
            (Ok(_), None) => {}
            (Err(error), _) => errors.push(error),
        }
        if total_bytes > MAX_REQUEST {
            errors.push(file.diagnostic(request_size::describe_excess(&stack.spec.payloads)));
            break;
        }
    }

    project_mounts::missing_sources(source, stack).into_iter().for_each(|error| errors.push(error));

    match errors.as_slice() {
        [] => Ok(()),
        _ => Err(DeployError::InvalidProject { errors }),
    }
}

fn read_payload(
    source: &impl ProjectSource,
    stack: &Stack,
    file: &PayloadFile,
) -> Result<Vec<u8>, Diagnostic> {
    let path = &file.path;
    let limit = file.limit;
    let problem = match source.read_file(stack, path, limit) {
        Ok(data) => return Ok(data),
        Err(error) => match error.kind() {
            ErrorKind::IsADirectory => format!("{path} is a directory; expected a file"),
            ErrorKind::FileTooLarge => format!("{path} is too large; the maximum is {limit} bytes"),
            _ => format!("cannot read {path}: {error}"),
        },
    };
    Err(file.diagnostic(problem))
}
