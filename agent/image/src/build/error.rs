//! Build error types.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use shoal_dockerfile::{Diagnostic, Errors, SourceLocation};
use shoal_proto::panic_scope::Panicked;

use super::merged_layers::check_path_length;
use crate::RegistryError;
use crate::error::{ImageError, is_full};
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
    /// The cause is outside the build's files, such as a full disk or a base image that is not pushed
    /// yet. The same build may succeed later.
    #[error(transparent)]
    Temporary(Box<BuildError>),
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
            _ => at(location)(error).temporary_if(may_pass(error)),
        }
    }

    /// Like [`Self::of_image`], for the image `name`, which an unavailable registry's error omits.
    pub(super) fn of_pull(
        location: &SourceLocation,
        name: &str,
        error: &ImageError,
        similar_stage: Option<&str>,
    ) -> Self {
        match Self::of_image(location, error, similar_stage) {
            Self::RegistryUnavailable(_) => {
                Self::RegistryUnavailable(location.error(format!("cannot pull {name}: {error}")))
            }
            other => other,
        }
    }

    /// Describes the failure to copy files into a layer.
    pub(super) fn of_copy(location: &SourceLocation, error: &CopyError) -> Self {
        let is_temporary = match error {
            CopyError::Io { source, .. } => is_disk_full(source),
            CopyError::Image(cause) => may_pass(cause),
            _ => false,
        };
        at(location)(error).temporary_if(is_temporary)
    }

    /// Describes the failure of an `action` on a context, such as "sync the build context".
    pub(super) fn of_context(action: &str, error: &io::Error) -> Self {
        Self::Context(format!("cannot {action}: {error}")).temporary_if(is_disk_full(error))
    }

    fn temporary_if(self, is_temporary: bool) -> Self {
        if is_temporary { Self::Temporary(Box::new(self)) } else { self }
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
            Self::Temporary(error) => error.reason(),
            error => error.to_string(),
        }
    }
}

/// Returns whether the cause of `error` can end without a change to the build.
fn may_pass(error: &ImageError) -> bool {
    matches!(
        error,
        ImageError::DiskFull { .. }
            | ImageError::NoReplica(_)
            | ImageError::Interrupted(_)
            | ImageError::Registry(RegistryError::NotFound { .. })
            | ImageError::Unavailable(RegistryError::NotFound { .. })
    )
}

fn is_disk_full(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<ImageError>());
    is_full(error) || matches!(cause, Some(ImageError::DiskFull { .. }))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_temporary_and_keeps_its_message() {
        let reserve = io::Error::other(ImageError::DiskFull { path: "/data".into() });
        for (cause, is_temporary) in [
            (io::ErrorKind::StorageFull.into(), true),
            (reserve, true),
            (io::Error::other("no space left"), false),
        ] {
            let error = BuildError::of_context("sync", &cause);
            assert_eq!(matches!(error, BuildError::Temporary(_)), is_temporary, "{cause}");
            assert_eq!(error.to_string(), format!("cannot sync: {cause}"));
        }
    }
}
