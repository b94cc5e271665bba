//! Updates the resource limits and restart policy of an existing container.

use shoal_proto::v1::{ContainerLimits, ContainerStatus, UpdateContainerRequest};
use shoal_runtime::spec::{self, ContainerOptions};

use super::exit::ExitAction;
use super::{StandaloneContainer, StandaloneContainers, StandaloneError, create, supervisor};
use crate::container::{self, blocking};

impl StandaloneContainers {
    pub(crate) async fn update(
        &self,
        container: &StandaloneContainer,
        request: UpdateContainerRequest,
    ) -> Result<(), StandaloneError> {
        let _busy = container.lock_lifecycle().await;
        let mut config = container.record().config.unwrap_or_default();
        let restart = request.restart.or(config.restart);
        config.restart = restart;
        let changes_limits = request.limits.is_some();
        let spec = config.spec.get_or_insert_default();
        if let Some(new) = request.limits {
            spec.limits = Some(merged(spec.limits.take().unwrap_or_default(), new));
        }
        let limits = spec.limits.clone();
        create::check(&config)?;
        if changes_limits && let Some(limits) = &limits {
            self.apply_limits(container, limits).await?;
        }
        self.change(container, |record| {
            let config = record.config.get_or_insert_default();
            config.restart = restart;
            config.spec.get_or_insert_default().limits = limits;
        });
        // Cancel a pending restart now rather than after its delay.
        let (state, run) = (container.state(), container.run());
        if state.status() == ContainerStatus::Restarting
            && !supervisor::should_restart(&container.record(), &state, &run)
        {
            run.set_exit_action(ExitAction::Stop);
            container.wait_until(|_| !container.is_up()).await;
        }
        self.emit_event(container, "update", &[]);
        Ok(())
    }

    /// Validates the limits and applies them if the container is running.
    async fn apply_limits(
        &self,
        container: &StandaloneContainer,
        limits: &ContainerLimits,
    ) -> Result<(), StandaloneError> {
        let mut options = ContainerOptions::default();
        container::apply_limits(&mut options, limits)
            .map_err(|error| StandaloneError::Invalid(error.to_string()))?;
        let mut resources = spec::resources(&options)
            .map_err(|error| StandaloneError::Invalid(error.to_string()))?;
        // Leave the device rules unchanged.
        resources.set_devices(None);
        // A container that is not running gets the limits at its next start.
        if !matches!(container.state().status(), ContainerStatus::Running | ContainerStatus::Paused)
        {
            return Ok(());
        }
        let (runtime, id) = (self.node().runtime.clone(), container.id.clone());
        blocking(move || runtime.update(&id, &resources))
            .await
            .map_err(|error| StandaloneError::Failed(error.to_string()))
    }
}

fn is_set<T: Default + PartialEq>(value: &T) -> bool {
    *value != T::default()
}

/// Copies the listed fields that are set to a non-default value.
macro_rules! take {
    ($current:ident <- $new:ident: $($field:ident),*) => {$(
        if is_set(&$new.$field) {
            $current.$field = $new.$field;
        }
    )*};
}

/// Returns the current limits overridden by those set in `new`.
fn merged(mut current: ContainerLimits, new: ContainerLimits) -> ContainerLimits {
    // Keep the effective swap limit, unless the new memory limit exceeds it.
    let swap = match current.memory_swap_bytes {
        0 => current.memory_bytes.saturating_mul(2),
        set => set,
    };
    if new.memory_bytes != 0 {
        // A negative swap limit means unlimited, and 0 selects the default.
        let is_exceeded = (0..new.memory_bytes).contains(&swap);
        current.memory_swap_bytes = if is_exceeded { 0 } else { swap };
    }
    take!(
        current <- new:
        memory_bytes,
        memory_swap_bytes,
        memory_reservation_bytes,
        memory_swappiness,
        nano_cpus,
        cpu_shares,
        cpu_quota,
        cpu_period,
        cpuset_cpus,
        cpuset_mems,
        pids
    );
    if let Some(new) = new.block_io {
        let current = current.block_io.get_or_insert_default();
        take!(
            current <- new:
            weight,
            read_bytes,
            write_bytes,
            read_operations,
            write_operations,
            device_weights
        );
    }
    current
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{BlockIo, ContainerConfig, ContainerSpec, DeviceLimit};

    use super::*;

    fn memory(memory_bytes: i64, memory_swap_bytes: i64) -> ContainerLimits {
        ContainerLimits { memory_bytes, memory_swap_bytes, ..ContainerLimits::default() }
    }

    #[test]
    fn keeps_swap_limit_unless_memory_exceeds_it() {
        for (own, new, expected) in [
            ((50, 0), (60, 0), (60, 100)),
            ((50, 0), (200, 0), (200, 0)),
            ((50, 60), (40, 0), (40, 60)),
            ((50, 60), (100, 0), (100, 0)),
            ((50, -1), (100, 0), (100, -1)),
            ((0, 0), (100, 0), (100, 0)),
            ((50, 60), (55, 70), (55, 70)),
            ((50, 60), (0, 70), (50, 70)),
        ] {
            let found = merged(memory(own.0, own.1), memory(new.0, new.1));
            assert_eq!(found, memory(expected.0, expected.1), "{own:?} {new:?}");
        }
    }

    #[test]
    fn keeps_unspecified_limits() {
        let rate = DeviceLimit { path: "/dev/sda".to_owned(), rate: 5 };
        let own = ContainerLimits {
            cpu_quota: 5000,
            pids: 7,
            block_io: Some(BlockIo { read_bytes: vec![rate.clone()], ..BlockIo::default() }),
            ..ContainerLimits::default()
        };
        let new = ContainerLimits {
            cpu_period: 10_000,
            pids: -1,
            block_io: Some(BlockIo { weight: 300, ..BlockIo::default() }),
            ..ContainerLimits::default()
        };
        let found = merged(own, new);
        assert_eq!((found.cpu_quota, found.cpu_period, found.pids), (5000, 10_000, -1));
        let block_io = BlockIo { weight: 300, read_bytes: vec![rate], ..BlockIo::default() };
        assert_eq!(found.block_io, Some(block_io));
    }

    #[test]
    fn rejects_cpus_with_quota_or_period() {
        let config = |limits| {
            let spec = ContainerSpec { limits: Some(limits), ..ContainerSpec::default() };
            ContainerConfig { spec: Some(spec), ..ContainerConfig::default() }
        };
        let own = ContainerLimits { nano_cpus: 1, ..ContainerLimits::default() };
        assert!(create::check(&config(own.clone())).is_ok());
        for new in [
            ContainerLimits { cpu_quota: 5000, ..ContainerLimits::default() },
            ContainerLimits { cpu_period: 5000, ..ContainerLimits::default() },
        ] {
            assert!(create::check(&config(merged(own.clone(), new))).is_err());
        }
    }
}
