//! The alerts of services that follow their image tags. Services that share a tag share an alert.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::advice;
use shoal_proto::spec::image_name::short_digest;
use shoal_proto::v1::AlertCondition::{ImageCheckFailed, ImageUpdateFailed};
use shoal_proto::v1::{ImageRejection, ImageUpdateState, RemedyKind};

use super::{Cause, Scan};
use crate::orchestrator::one_shots;
use crate::rules::image_policy;
use crate::store::Stack;

/// How long checks must fail. Registries have outages, and signatures follow their images.
const CHECK_GRACE_PERIOD: Duration = Duration::from_secs(3600);

impl Scan<'_> {
    pub(super) fn followed_images(&mut self, stack: &Stack) {
        let store = self.store;
        let services =
            store.stack_services(stack.id).filter(|service| image_policy::of(service).is_some());
        let mut services: Vec<_> = services.filter(|service| !service.is_stopped()).collect();
        // The application represents its migration.
        services.sort_by_cached_key(|service| {
            let name = service.spec.name.clone();
            (service.is_job() || one_shots(&stack.spec).any(|job| job == name), name)
        });

        let mut reported = BTreeSet::new();
        for service in services {
            let status = &service.image_update;
            let tag = image_policy::tag(&service.spec);
            let name = &service.spec.name;
            let stack = &stack.spec.name;

            if !status.error.is_empty() && reported.insert((ImageCheckFailed, tag.clone())) {
                let text = format!("cannot follow {tag}: {}", status.error);
                let step = advice!(
                    "Fix the cause, then run `{check}`.",
                    check = RemedyKind::CheckImages.of(stack)
                );
                let subject = self.service_subject(service);
                self.report(ImageCheckFailed, subject, &text, step).grace_period =
                    CHECK_GRACE_PERIOD;
            }

            if let Some(failed) = image_policy::rejection(service, &status.digest)
                && matches!(failed.reason(), ImageRejection::Failed | ImageRejection::NotStarted)
                && self.is_recent(failed.rejected_at)
                && image_policy::state(store, service) != ImageUpdateState::Updating
                && reported.insert((ImageUpdateFailed, tag.clone()))
            {
                let digest = short_digest(&failed.digest);
                let text =
                    format!("was rolled back, because the new image of {tag} ({digest}) failed");
                let step = advice!(
                    "Find the cause with `{logs}`. Then push a fix, or run `{retry}`.",
                    logs = RemedyKind::StackLogs.of(stack),
                    retry = RemedyKind::RetryImage.of(name)
                );
                let subject = self.service_subject(service);
                let cause = Cause::withheld(&failed.detail);
                self.report_failure(ImageUpdateFailed, subject, &text, &cause, step);
            }
        }
    }
}
