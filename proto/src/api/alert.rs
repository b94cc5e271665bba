//! Lowercase names of enum values, for messages, tables and metric labels.

use crate::v1::{
    AlertCondition, AlertSeverity, FindingSeverity, HealthState, HostCheck, ImageUpdateMode,
    ImageUpdateState, JobRunState, NotifierKind, RevisionResult, RouteFailure,
};

macro_rules! names {
    ($($kind:ident $prefix:literal)*) => {$(
        impl $kind {
            /// Returns the value's name in lowercase, without the prefix of the enum.
            #[must_use]
            pub fn name(self) -> String {
                self.as_str_name().trim_start_matches($prefix).to_ascii_lowercase()
            }
        }
    )*};
}

names! {
    AlertCondition "ALERT_CONDITION_"
    ImageUpdateMode "IMAGE_UPDATE_MODE_"
    ImageUpdateState "IMAGE_UPDATE_STATE_"
    AlertSeverity "ALERT_SEVERITY_"
    FindingSeverity "FINDING_SEVERITY_"
    HealthState "HEALTH_STATE_"
    HostCheck "HOST_CHECK_"
    JobRunState "JOB_RUN_STATE_"
    NotifierKind "NOTIFIER_KIND_"
    RevisionResult "REVISION_RESULT_"
    RouteFailure "ROUTE_FAILURE_"
}
