//! The alert condition of a project file that several replicas write to.

use shoal_proto::Advice;
use shoal_proto::v1::AlertCondition::ProjectFileWritten;

use super::Scan;
use crate::store::Service;

impl Scan<'_> {
    /// Reports that tasks have written to their copies of a project file. Unlike with the file itself,
    /// the replicas do not see each other's writes.
    pub(super) fn written_project_files(&mut self, service: &Service) {
        let container = service.spec.task().container();
        let mut copies = container.payloads.iter().filter(|used| container.keeps_writes_to(used));
        let written = copies.find(|used| {
            let mut volumes = crate::volume::anonymous::written(self.store, service);
            volumes.any(|(_, entry)| entry.target == used.target)
        });
        let Some(used) = written else { return };

        let text = format!("writes to {}, of which each replica keeps its own copy", used.target);
        let remedy = "To share the file, set \"x-shoal-live: true\" on its mount and deploy. If the \
                      writes do not matter, set \"x-shoal-disposable: true\".";
        let step = Advice { text: remedy.to_owned(), remedies: Vec::new() };
        self.report(ProjectFileWritten, self.service_subject(service), &text, step);
    }
}
