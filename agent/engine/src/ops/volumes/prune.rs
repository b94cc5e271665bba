//! Removes unused volumes.

use regex::bytes::RegexSetBuilder;
use shoal_proto::spec::label::matches_labels;
use shoal_proto::v1::{
    ListVolumesRequest, PruneVolumesRequest, PruneVolumesResponse, Volume, VolumeRequest,
};

use super::VolumeOps;
use crate::Caller;
use crate::ops::OpError;
use crate::volume::VolumeError;

impl VolumeOps {
    /// Removes the unused volumes that match `request`. Stops early if the client disconnects.
    ///
    /// # Errors
    /// Fails if a name pattern is invalid or the volumes cannot be listed.
    pub(crate) async fn prune_volumes(
        &self,
        request: PruneVolumesRequest,
        caller: Caller,
    ) -> Result<PruneVolumesResponse, OpError> {
        let dry_run = request.dry_run;
        let is_selected = selector(request)?;
        let listed = self
            .list_volumes(ListVolumesRequest { sizes: true, ..Default::default() }, caller.clone())
            .await?;
        let mut response = PruneVolumesResponse::default();
        for volume in listed.volumes.into_iter().filter(is_selected) {
            if caller.is_disconnected() {
                break;
            }
            if dry_run {
                response.selected.push(volume);
                continue;
            }
            // Removal checks again that the volume is unused.
            match self
                .remove_volume(VolumeRequest { name: volume.name.clone(), ..Default::default() })
                .await
            {
                Ok(_) => {
                    response.freed_bytes += volume.size;
                    response.removed.push(volume.name);
                }
                Err(OpError::Volume(VolumeError::Missing(_))) => {}
                Err(error) => response.errors.push(error.to_string()),
            }
        }
        if !dry_run {
            self.standalone.history().add_prune("volume", response.freed_bytes);
        }
        Ok(response)
    }
}

/// Compiles `request` into a predicate that selects the volumes to remove.
fn selector(request: PruneVolumesRequest) -> Result<impl Fn(&Volume) -> bool, OpError> {
    let names = RegexSetBuilder::new(&request.name_patterns).unicode(false).build();
    let names = names.map_err(|error| OpError::Invalid(format!("invalid name filter: {error}")))?;
    Ok(move |volume: &Volume| {
        // A service needs its volumes even while it has no task.
        let is_unused = volume.used_by.is_empty() && volume.services.is_empty();
        let is_expendable = !volume.service_data || request.stale == Some(true);
        is_unused
            && (request.all || (volume.anonymous && is_expendable))
            && request.stale.is_none_or(|stale| stale == volume.stale)
            && (request.names.is_empty() || request.names.contains(&volume.name))
            && (names.is_empty() || names.is_match(volume.name.as_bytes()))
            && matches_labels(&volume.labels, &request.labels, &request.without_labels)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_volumes_require_all_and_used_volumes_are_kept() {
        let list = |text: &str| -> Vec<_> { text.split_whitespace().map(str::to_owned).collect() };
        let volume = |name: &str, anonymous, used_by| Volume {
            name: name.to_owned(),
            labels: [("team".to_owned(), "a".to_owned())].into(),
            anonymous,
            used_by: list(used_by),
            ..Volume::default()
        };
        let volumes = [
            volume("a", true, ""),
            volume("b", false, ""),
            volume("c", true, "web"),
            Volume { service_data: true, ..volume("d", true, "") },
            Volume { services: list("scaled_to_zero"), ..volume("e", false, "") },
        ];
        for (all, names, with, without, expected) in [
            (false, "", "", "", "a"),
            (true, "", "", "", "a b d"),
            (true, "b x", "", "", "b"),
            (true, "", "other", "", ""),
            (true, "", "", "other", "a b d"),
            (true, "", "", "team", ""),
        ] {
            let request = PruneVolumesRequest {
                all,
                name_patterns: list(names),
                labels: list(with),
                without_labels: list(without),
                ..PruneVolumesRequest::default()
            };
            let selected = volumes.clone().into_iter().filter(selector(request.clone()).unwrap());
            let selected: Vec<_> = selected.map(|volume| volume.name).collect();
            assert_eq!(selected, list(expected), "{request:?}");
        }
    }
}
