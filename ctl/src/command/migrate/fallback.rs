//! Checks that Docker can still run the project on its old data, before a serving stack is removed.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{bail, ensure};
use serde_json::Value;

use super::container::Container;
use super::docker::{entries, items, text};
use super::journal::{Journal, Source};

const RECREATE: &str = "run \"docker compose up --no-start --force-recreate\" and try again";

/// Identifies the volumes of `containers`.
pub(super) fn sources(containers: &[Container]) -> Vec<Source> {
    let mut sources = Vec::new();
    for container in containers {
        for mount in items(&container.0["Mounts"]).filter(|mount| mount["Type"] == "volume") {
            // In Docker 20.10, `CreatedAt` changes with the contents. The parent of `_data` does not.
            let dir = Path::new(text(&mount["Source"])).parent();
            sources.push(Source {
                container: container.name().to_owned(),
                volume: text(&mount["Name"]).to_owned(),
                created: dir.and_then(|dir| dir.metadata().ok()).map(|found| found.mtime()),
            });
        }
    }
    sources
}

/// Fails if a container, network or volume was removed. `force` accepts other volumes.
pub(super) fn check(
    journal: &Journal,
    existing: &[Container],
    networks: &Value,
    force: bool,
) -> anyhow::Result<()> {
    for original in journal.containers.iter().filter(|original| original.was_running) {
        let name = &original.name;
        let Some(container) = existing.iter().find(|container| container.name() == name) else {
            bail!("Docker no longer has {name}; {RECREATE}");
        };

        for (network, endpoint) in entries(&container.0["NetworkSettings"]["Networks"]) {
            // The default bridge gets a new ID whenever dockerd starts.
            let (key, value) = match text(&endpoint["NetworkID"]) {
                id if id.is_empty() || network == "bridge" => ("Name", network.as_str()),
                id => ("Id", id),
            };
            ensure!(
                items(networks).any(|candidate| candidate[key] == value),
                "Docker no longer has the network {network} of {name}; {RECREATE}"
            );
        }
    }

    let current = sources(existing);
    for source in &journal.sources {
        let Source { container, volume, .. } = source;
        ensure!(
            force
                || current.contains(source)
                || existing.iter().all(|other| other.name() != container),
            "{container} no longer has its original volume {volume}, and may start empty; restore \
             its data in Docker, then use --force"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::command::migrate::journal::Original;

    #[test]
    fn refuses_pruned_containers_networks_and_volumes() {
        let existing = [Container(json!({
            "Name": "/db",
            "Mounts": [{ "Type": "volume", "Name": "data" }],
            "NetworkSettings": { "Networks": { "shop": { "NetworkID": "1" } } },
        }))];
        let original = Original { name: "db".to_owned(), was_running: true, ..Original::default() };
        let mut journal = Journal {
            containers: vec![original],
            sources: sources(&existing),
            ..Journal::default()
        };
        let networks = json!([{ "Name": "shop", "Id": "1" }]);
        assert!(check(&journal, &existing, &networks, false).is_ok());
        assert!(check(&journal, &[], &networks, true).is_err());
        assert!(check(&journal, &existing, &json!([{ "Name": "shop", "Id": "2" }]), true).is_err());
        journal.sources[0].created = Some(1);
        assert!(check(&journal, &existing, &networks, false).is_err());
        assert!(check(&journal, &existing, &networks, true).is_ok());
    }
}
