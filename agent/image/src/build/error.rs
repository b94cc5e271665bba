//! Build error types.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use shoal_dockerfile::{Diagnostic, Errors, SourceLocation};
use shoal_proto::panic_scope::Panicked;

use super::merged_layers::check_path_length;
use crate::error::ImageError;
use shoal_files::truncate_text::excerpt;

/// An error that aborts a build. The message includes the Dockerfile location where applicable.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BuildError {
    /// The Dockerfile or a build argument is invalid.
    #[error(transparent)]
    Dockerfile(#[from] Errors),
    /// A stage has panicked.
    #[error(transparent)]
    Panicked(Panicked),
    /// A build step failed.
    #[error(transparent)]
    Step(#[from] Diagnostic),
    /// A step cannot pull its image because the registry is unavailable. A retry may succeed.
    #[error(transparent)]
    RegistryUnavailable(Diagnostic),
    /// A RUN command failed.
    #[error("{diagnostic}{}", format_output_tail(.output))]
    Command {
        /// The location of the command and its exit code.
        diagnostic: Diagnostic,
        /// The tail of the command's output.
        output: String,
    },
    /// An image store operation failed.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The build succeeded, but exporting the cache to `--cache-to` failed.
    #[error("--cache-to {name}: {source}")]
    #[allow(missing_docs)]
    Cache { name: String, source: Box<ImageError> },
    /// A build context cannot be read.
    #[error("{0}")]
    Context(String),
    /// The agent cannot access the client's directory, so the client must upload the context.
    #[error("the agent cannot read directory {0:?} in place")]
    ContextNotLocal(String),
    /// The build request is invalid.
    #[error("{0}")]
    Request(String),
    /// The build was cancelled, or another stage failed.
    #[error("the build was stopped")]
    Stopped,
}

impl BuildError {
    /// Describes the failure to get an image, whose name may be a typo for `similar_stage`.
    pub(super) fn of_image(
        location: &SourceLocation,
        error: &ImageError,
        similar_stage: Option<&str>,
    ) -> Self {
        match (error, similar_stage) {
            (_, Some(stage)) => at(location)(format!("{error}; did you mean the stage {stage}?")),
            (ImageError::Registry(cause) | ImageError::Unavailable(cause), None)
                if cause.is_unavailable() =>
            {
                Self::RegistryUnavailable(location.error(error.to_string()))
            }
            _ => at(location)(error),
        }
    }

    /// Returns the message without the Dockerfile location.
    pub(super) fn reason(&self) -> String {
        match self {
            Self::Step(about)
            | Self::RegistryUnavailable(about)
            | Self::Command { diagnostic: about, .. } => about.message.clone(),
            Self::Dockerfile(errors) => {
                let messages = errors.as_slice().iter().map(|about| about.message.as_str());
                messages.collect::<Vec<_>>().join("; ")
            }
            error => error.to_string(),
        }
    }
}

/// An error while copying files. Paths refer to the context or the image, not to the host.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("{path:?}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("{0:?} not found")]
    Missing(PathBuf),
    #[error("{0:?} is excluded by .dockerignore")]
    Ignored(PathBuf),
    #[error("cannot replace file {0:?} in the image with a directory")]
    File(PathBuf),
    #[error("cannot replace directory {0:?} in the image with a file")]
    Dir(PathBuf),
    #[error("{0:?} changed while it was being copied; try again")]
    Changed(PathBuf),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("the build was stopped")]
    Stopped,
}

impl CopyError {
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = match check_path_length(path) {
            Ok(()) => path.to_owned(),
            // Truncate overlong paths so that the error fits in an RPC response.
            Err(_) => excerpt(&path.to_string_lossy()).into(),
        };
        move |source| Self::Io { path, source }
    }
}

fn format_output_tail(output: &str) -> String {
    match output.trim_end() {
        "" => String::new(),
        output => format!("\nlast output:\n{output}"),
    }
}

/// Returns a function that converts an error into a step error at `location`.
pub(super) fn at<E: fmt::Display>(location: &SourceLocation) -> impl Fn(E) -> BuildError {
    |error| BuildError::Step(location.error(error.to_string()))
}
