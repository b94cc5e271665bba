//! The step of a deploy that creates versions of the stack's secrets, configs and project files.

use std::collections::BTreeMap;

use shoal_proto::PayloadId;
use shoal_proto::v1::{PayloadKind, PayloadSpec, StackPayload};

use super::StackPass;
use crate::deploy::DeployError;
use crate::rules::payload_version;
use crate::secrets_configs;
use crate::store::Payload;

/// IDs and full names of secrets and configs, by kind and compose file key.
pub(super) type Payloads = BTreeMap<(PayloadKind, String), (PayloadId, String)>;

impl StackPass<'_, '_, '_> {
    /// Creates new versions of secrets and configs as needed.
    pub(super) fn apply_payloads(&mut self) -> Result<Payloads, DeployError> {
        let mut ids = Payloads::new();
        let mut declared_by_name = BTreeMap::new();

        for declared in &self.spec.payloads {
            let spec = declared.spec.clone().unwrap_or_default();
            let kind = spec.kind();
            let name = spec.name.clone();

            // Two keys may have the same name if they declare the same content.
            if !declared.external
                && let Some(first) = declared_by_name.insert((kind, name.clone()), declared)
            {
                if (&first.spec, &first.data) != (&declared.spec, &declared.data) {
                    let keys = [&first.key, &declared.key].map(String::clone);
                    return Err(DeployError::SameName { kind: kind_name(kind), name, keys });
                }
                if let Some(known) = ids.get(&(kind, first.key.clone())).cloned() {
                    ids.insert((kind, declared.key.clone()), known);
                }
                continue;
            }

            let id = self.apply_payload(declared, spec)?;
            ids.insert((kind, declared.key.clone()), (id, name));
        }
        Ok(ids)
    }

    /// Returns the version of a payload that the stack uses, and creates it if necessary.
    fn apply_payload(
        &mut self,
        declared: &StackPayload,
        spec: PayloadSpec,
    ) -> Result<PayloadId, DeployError> {
        let kind = spec.kind();
        let name = spec.name.clone();

        // Project files are named by content. Each stack has its own version, so that knowing
        // the name does not give access to another stack's files.
        let newest = self
            .store
            .payload_versions(kind, &name)
            .rfind(|version| kind != PayloadKind::Files || version.stack == Some(self.stack))
            .cloned();

        match newest {
            Some(newest) if declared.external => Ok(newest.id),
            None if declared.external => Err(DeployError::ExternalPayload { kind, name }),
            Some(newest) if kind == PayloadKind::Files => Ok(newest.id),
            Some(newest) if newest.stack != Some(self.stack) => {
                let stack = self.spec.name.clone();
                Err(DeployError::NotInStack { kind: kind_name(kind), name, stack })
            }
            Some(newest) if declared.keep_data => self.payload_version(spec, &newest.data),
            None if declared.keep_data => {
                Err(secrets_configs::PayloadError::Missing { kind, name }.into())
            }
            _ => self.payload_version(spec, &declared.data),
        }
    }

    /// Makes `data` the newest version of a payload. A retained version with the same data is
    /// reused, so that a rollback does not replace the tasks that still have it.
    fn payload_version(
        &mut self,
        spec: PayloadSpec,
        data: &[u8],
    ) -> Result<PayloadId, DeployError> {
        let store = self.store;
        let kind = spec.kind();
        let newest = store.newest_payload(kind, &spec.name).map_or(0, |newest| newest.number);

        let same = store
            .payload_versions(kind, &spec.name)
            .rfind(|version| {
                version.stack == Some(self.stack) && *version.data == *data && *version.spec == spec
            })
            .cloned();
        if let Some(same) = same {
            if same.number != newest {
                self.changes
                    .update(self.context, Payload { number: newest + 1, ..(*same).clone() });
            }
            return Ok(same.id);
        }

        match secrets_configs::check(&spec, data) {
            // Compose projects use empty files for optional secrets, and mount empty directories.
            Err(secrets_configs::PayloadError::Empty {
                kind: PayloadKind::Secret | PayloadKind::Config | PayloadKind::Files,
                ..
            }) => {}
            checked => checked?,
        }

        let stack = Some(self.stack);
        Ok(payload_version::add(store, spec, data, stack, self.context, self.changes))
    }
}

fn kind_name(kind: PayloadKind) -> &'static str {
    match kind {
        PayloadKind::Secret => "secret",
        PayloadKind::Config => "config",
        PayloadKind::Files => "files",
        PayloadKind::Login | PayloadKind::ServiceLogin => "login",
        PayloadKind::RegistryUser | PayloadKind::Manifest | PayloadKind::Tag => "registry",
    }
}
