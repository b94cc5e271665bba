//! Views of the source that is stored with a stack revision.

use std::collections::BTreeMap;
use std::path::Path;

use crate::v1::{ComposeProject, FileChoices, StackSource};

impl StackSource {
    /// Returns the project together with its mounted files, if it is stored.
    #[must_use]
    pub fn whole_project(&self) -> Option<ComposeProject> {
        let mut project = self.project.clone()?;
        project.files.extend_from_slice(&self.mounted_files);
        Some(project)
    }

    /// Drops the files and variables, and keeps the record of what became of them.
    #[must_use]
    pub fn without_contents(self) -> Self {
        Self { project: None, mounted_files: Vec::new(), file_variables: BTreeMap::new(), ..self }
    }
}

impl FileChoices {
    /// Returns whether `path` is to be overwritten or kept, or `None` if no choice covers it. A path
    /// that is in both lists is kept.
    #[must_use]
    pub fn overwrites(&self, path: &str) -> Option<bool> {
        let longest = |all: &[String]| {
            all.iter().filter(|outer| Path::new(path).starts_with(outer)).map(String::len).max()
        };
        let (keep, overwrite) = (longest(&self.keep), longest(&self.overwrite));
        keep.or(overwrite).map(|_| overwrite > keep)
    }
}
