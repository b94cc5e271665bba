//! Finds the variable references in an instruction.

use std::collections::BTreeSet;

use crate::diagnostic::SourceLocation;
use crate::expandable_string::Expandable;
use crate::mount::MountOptions;
use crate::{CopyArgs, Kind};

impl Kind {
    /// Returns the location of each expandable argument and the variables it references.
    pub(crate) fn variables(&self) -> Vec<(&SourceLocation, BTreeSet<String>)> {
        let (texts, files): (Vec<&Expandable>, Option<&CopyArgs>) = match self {
            Self::Add(add) => (add.checksum.iter().collect(), Some(&add.files)),
            Self::Copy(copy) => (Vec::new(), Some(&copy.files)),
            Self::Run(run) => return run.mounts.iter().map(MountOptions::variables).collect(),
            Self::Arg(arguments) => {
                (arguments.iter().filter_map(|argument| argument.default.as_ref()).collect(), None)
            }
            Self::Env(pairs) | Self::Label(pairs) => {
                (pairs.iter().flat_map(|pair| [&pair.name, &pair.value]).collect(), None)
            }
            Self::Expose(texts) | Self::Volume(texts) => (texts.iter().collect(), None),
            Self::StopSignal(text) | Self::User(text) | Self::Workdir(text) => (vec![text], None),
            Self::Cmd(_)
            | Self::Entrypoint(_)
            | Self::HealthCheck(_)
            | Self::Maintainer(_)
            | Self::OnBuild(_)
            | Self::Shell(_) => (Vec::new(), None),
        };

        let texts = texts.into_iter().chain(files.into_iter().flat_map(CopyArgs::texts));
        let heredocs = files.into_iter().flat_map(|files| &files.heredocs);
        let heredocs = heredocs.map(|heredoc| (heredoc.location(), heredoc.variables()));
        texts.map(|text| (text.location(), text.variables())).chain(heredocs).collect()
    }
}

impl CopyArgs {
    fn texts(&self) -> impl Iterator<Item = &Expandable> {
        let options = self.chown.iter().chain(&self.chmod);
        self.sources.iter().chain([&self.destination]).chain(options)
    }
}
