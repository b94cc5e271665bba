//! Why a build came to nothing.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use shoal_dockerfile::{Diagnostic, Errors, Place};

use super::layered_tree::fits;
use crate::error::ImageError;
use shoal_files::truncate::excerpt;

/// Why a build came to nothing. Its text has the place in the Dockerfile, where there is one.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BuildError {
    /// The Dockerfile, or an argument, says what can't be.
    #[error(transparent)]
    Dockerfile(#[from] Errors),
    /// A step could not be done.
    #[error(transparent)]
    Step(#[from] Diagnostic),
    /// A command has failed.
    #[error("{diagnostic}{}", last(.output))]
    Command {
        /// Names it, and its exit code.
        diagnostic: Diagnostic,
        /// What it has written last.
        output: String,
    },
    /// The result can't be kept.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The result is kept, and what steps have made can't be sent to where `--cache-to` says.
    #[error("--cache-to {name}: {source}")]
    #[allow(missing_docs)]
    Cache { name: String, source: Box<ImageError> },
    /// A context can't be read; it is named.
    #[error("{0}")]
    Context(String),
    /// The caller does not hold the folder that it has named: it lives elsewhere, and is to send an archive.
    #[error("the folder {0:?} can't be read in place from here")]
    NotHeld(String),
    /// What is asked for makes no sense.
    #[error("{0}")]
    Request(String),
    /// Somebody has stopped it, or another part of it has failed.
    #[error("the build was stopped")]
    Stopped,
}

impl BuildError {
    /// Without the place, which is told beside it.
    pub(super) fn reason(&self) -> String {
        match self {
            Self::Step(about) | Self::Command { diagnostic: about, .. } => about.message.clone(),
            Self::Dockerfile(errors) => {
                let messages = errors.as_slice().iter().map(|about| about.message.as_str());
                messages.collect::<Vec<_>>().join("; ")
            }
            error => error.to_string(),
        }
    }
}

/// Why files can't be copied; the path is as people know it.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("{path:?}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("{0:?} is not there")]
    Missing(PathBuf),
    #[error("{0:?} is left out by .dockerignore")]
    Ignored(PathBuf),
    #[error("{0:?} is a file in the image, and a folder can't take its place")]
    File(PathBuf),
    #[error("{0:?} is a folder in the image, and a file can't take its place")]
    Folder(PathBuf),
    #[error("{0:?} has changed while it was copied; try again")]
    Changed(PathBuf),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("the build was stopped")]
    Stopped,
}

impl CopyError {
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = match fits(path) {
            Ok(()) => path.to_owned(),
            // Nobody reads all of it, and an answer has no room for it.
            Err(_) => excerpt(&path.to_string_lossy()).into(),
        };
        move |source| Self::Io { path, source }
    }
}

fn last(output: &str) -> String {
    match output.trim_end() {
        "" => String::new(),
        output => format!("\nits last output:\n{output}"),
    }
}

/// Says at which instruction something went wrong.
pub(super) fn at<E: fmt::Display>(place: &Place) -> impl Fn(E) -> BuildError {
    |error| BuildError::Step(place.error(error.to_string()))
}
