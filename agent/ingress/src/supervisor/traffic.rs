//! Reads the answers of watched services from the proxy, which knows services only by name.

use std::collections::BTreeMap;
use std::io;

use prost::Message;
use shoal_proto::v1::{TrafficReport, TrafficWatch};

use super::{Command, Ingress, Supervisor};
use crate::control::GET_TRAFFIC;

impl Ingress {
    /// Starts or renews the trials of `watch`, and returns the answers of its services. Omits the
    /// services that this node does not route, and all if the proxy does not respond.
    pub async fn traffic(&self, watch: TrafficWatch) -> TrafficReport {
        self.call(|response| Command::Traffic(watch, response)).await.unwrap_or_default()
    }
}

impl Supervisor {
    /// Handles [`Command::Traffic`].
    pub(super) async fn traffic(&mut self, watch: &TrafficWatch) -> io::Result<TrafficReport> {
        let (Some(config), Some(connection)) = (&self.sent.config, self.process.current()) else {
            return Ok(TrafficReport::default());
        };
        let mut ids = BTreeMap::new();
        let mut by_name = TrafficWatch::default();
        for (id, trial) in &watch.trials {
            if let Some(service) = config.services.get(id) {
                ids.insert(service.name.clone(), id.clone());
                by_name.trials.insert(service.name.clone(), *trial);
            }
        }
        if ids.is_empty() {
            return Ok(TrafficReport::default());
        }

        let response = connection.request(GET_TRAFFIC, &by_name.encode_to_vec()).await?;
        let services = TrafficReport::decode(&*response)?.services.into_iter();
        let services = services.filter_map(|(name, traffic)| Some((ids.remove(&name)?, traffic)));
        Ok(TrafficReport { services: services.collect() })
    }
}
