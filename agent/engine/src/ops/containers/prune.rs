//! Removes stopped standalone containers.

use shoal_proto::api::time::system_time;
use shoal_proto::spec::label::matches_labels;
use shoal_proto::v1::{
    ContainerSummary, PruneContainersRequest, PruneContainersResponse, RemoveContainerRequest,
};

use super::{ContainerOps, inspect, is_stopped};
use crate::Caller;
use crate::ops::OpError;
use crate::standalone::StandaloneError;

impl ContainerOps {
    /// Removes the stopped containers that match `request`. Stops early if the client disconnects.
    pub(crate) async fn prune_containers(
        &self,
        request: PruneContainersRequest,
        caller: Caller,
    ) -> PruneContainersResponse {
        let mut response = PruneContainersResponse::default();
        let containers = inspect::list(&self.standalone, true).into_iter();
        for mut container in containers.filter(|container| is_selected(&request, container)) {
            inspect::add_size(self.node(), &mut container, &caller).await;
            if caller.is_disconnected() {
                break;
            }
            // Not forced, so a container that has started since it was listed is kept.
            let removal = RemoveContainerRequest {
                container: container.id.clone(),
                force: false,
                volumes: false,
            };
            match self.remove_container(removal).await {
                Ok(_) => {
                    response.freed_bytes += container.size_rw.unwrap_or(0);
                    response.removed.push(container.id);
                }
                Err(OpError::Container(StandaloneError::Missing(_))) => {}
                Err(error) => response.errors.push(error.to_string()),
            }
        }
        self.node().events.add_prune("container", response.freed_bytes);
        response
    }
}

fn is_selected(request: &PruneContainersRequest, container: &ContainerSummary) -> bool {
    let created = container.created_at.as_ref().map(system_time);
    container.task_id.is_empty()
        && is_stopped(container)
        && request.until.is_none_or(|until| created < Some(system_time(&until)))
        && matches_labels(&container.labels, &request.labels, &request.without_labels)
}

#[cfg(test)]
mod tests {
    use shoal_proto::Timestamp;
    use shoal_proto::v1::ContainerStatus;

    use super::*;

    #[test]
    fn selects_stopped_standalone_containers_by_label_and_age() {
        let at = |seconds| Timestamp { seconds, nanos: 0 };
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let mut container = ContainerSummary {
            labels: [("team".to_owned(), "a".to_owned())].into(),
            created_at: Some(at(1000)),
            ..Default::default()
        };
        for (until, with, without, expected) in [
            (None, "team=a", "", true),
            (Some(1001), "", "", true),
            (Some(1001), "team", "", true),
            (None, "", "other", true),
            (None, "team=b", "", false),
            (Some(999), "", "", false),
            (None, "", "team", false),
            (Some(999), "team", "", false),
        ] {
            let request = PruneContainersRequest {
                until: until.map(at),
                labels: list(with),
                without_labels: list(without),
            };
            assert_eq!(is_selected(&request, &container), expected, "{request:?}");
        }
        let task = ContainerSummary { task_id: "1".to_owned(), ..container.clone() };
        assert!(!is_selected(&PruneContainersRequest::default(), &task));
        container.state.get_or_insert_default().set_status(ContainerStatus::Running);
        assert!(!is_selected(&PruneContainersRequest::default(), &container));
    }
}
