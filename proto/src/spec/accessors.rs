//! Borrowing accessors for nested messages, which protobuf makes optional.
//!
//! As in protobuf's other languages, an unset message reads as an empty message, so
//! `task.spec().container().image` needs neither a copy nor a check.

use std::sync::LazyLock;
use std::time::Duration;

use crate::api::time::std_duration;
use crate::v1;

macro_rules! accessors {
    ($($message:ident { $($field:ident: $type:ident),* })*) => {$(
        impl v1::$message {$(
            #[doc = concat!("Returns `", stringify!($field), "`, or an empty message if unset.")]
            #[must_use]
            pub fn $field(&self) -> &v1::$type {
                static EMPTY: LazyLock<v1::$type> = LazyLock::new(v1::$type::default);
                self.$field.as_ref().unwrap_or_else(|| &EMPTY)
            }
        )*}
    )*};
}

accessors! {
    ContainerConfig { spec: ContainerSpec }
    ContainerRecord { config: ContainerConfig }
    ContainerSpec { limits: ContainerLimits }
    InspectContainerResponse { config: ContainerConfig, summary: ContainerSummary }
    Network { spec: NetworkSpec }
    NetworkSpec { bridge: BridgeOptions }
    Node { spec: NodeSpec, description: NodeDescription, status: NodeStatus }
    Payload { spec: PayloadSpec }
    Service { spec: ServiceSpec }
    ServiceRevision { spec: ServiceSpec }
    ServiceSpec { task: TaskSpec }
    Task { spec: TaskSpec, status: TaskStatus }
    TaskSpec { container: ContainerSpec, placement: Placement }
}

impl v1::ContainerSpec {
    /// The default time between the stop signal and SIGKILL, as in Docker.
    pub const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(10);

    /// Returns the time between the stop signal and SIGKILL.
    #[must_use]
    pub fn grace_period(&self) -> Duration {
        self.stop_grace_period.as_ref().map_or(Self::DEFAULT_GRACE_PERIOD, std_duration)
    }
}

impl v1::Task {
    /// Returns the time between the stop signal and SIGKILL, which a later spec may have changed.
    #[must_use]
    pub fn grace_period(&self) -> Duration {
        let of_service = self.stop_grace_period.as_ref().map(std_duration);
        of_service.unwrap_or_else(|| self.spec().container().grace_period())
    }
}

impl v1::Service {
    /// Returns whether the service is meant to run.
    #[must_use]
    pub fn run_state(&self) -> v1::RunState {
        self.run.unwrap_or_default().state()
    }

    /// Returns whether the service is stopped or stopping, possibly as part of a restart.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.run_state() != v1::RunState::Started
    }
}

impl crate::v1::StackPayload {
    /// Returns the full name if this is a secret that the stack owns.
    #[must_use]
    pub fn own_secret(&self) -> Option<&str> {
        let spec = self.spec.as_ref().filter(|_| !self.external)?;
        (spec.kind() == crate::v1::PayloadKind::Secret).then_some(&spec.name)
    }
}

impl crate::v1::StackRollout {
    /// Returns whether the rollout has no result yet.
    #[must_use]
    pub fn is_active(&self) -> bool {
        use crate::v1::StackRolloutState::{InProgress, RollingBack};
        matches!(self.state(), InProgress | RollingBack)
    }
}

#[cfg(test)]
mod tests {
    use crate::v1::Task;

    #[test]
    fn unset_messages_read_as_empty() {
        let mut task = Task::default();
        assert_eq!(task.spec().container().image, "");
        task.spec.get_or_insert_default().container.get_or_insert_default().image = "web".into();
        assert_eq!(task.spec().container().image, "web");
    }
}
