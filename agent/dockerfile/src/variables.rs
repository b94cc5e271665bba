//! Finds the variable references in an instruction.

use std::collections::BTreeSet;

use crate::diagnostic::Place;
use crate::expandable::Text;
use crate::mount::MountOptions;
use crate::{Files, Kind};

impl Kind {
    /// Returns the location of each expandable argument and the variables it references.
    pub(crate) fn variables(&self) -> Vec<(&Place, BTreeSet<String>)> {
        let (texts, files): (Vec<&Text>, Option<&Files>) = match self {
            Self::Add(add) => (add.checksum.iter().collect(), Some(&add.files)),
            Self::Copy(copy) => (Vec::new(), Some(&copy.files)),
            Self::Run(run) => return run.mounts.iter().map(MountOptions::variables).collect(),
            Self::Arg(arguments) => {
                (arguments.iter().filter_map(|one| one.default.as_ref()).collect(), None)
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
        let texts = texts.into_iter().chain(files.into_iter().flat_map(Files::texts));
        let heredocs = files.into_iter().flat_map(|files| &files.heredocs);
        let heredocs = heredocs.map(|heredoc| (heredoc.place(), heredoc.variables()));
        texts.map(|text| (text.place(), text.variables())).chain(heredocs).collect()
    }
}

impl Files {
    fn texts(&self) -> impl Iterator<Item = &Text> {
        let options = self.chown.iter().chain(&self.chmod);
        self.sources.iter().chain([&self.destination]).chain(options)
    }
}
