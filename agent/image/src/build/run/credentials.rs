//! Fetches the secrets and SSH agents that a RUN instruction mounts.

use std::sync::Arc;

use serde_json::Value;
use shoal_dockerfile::SourceLocation;

use super::SshAgent;
use super::inputs::Inputs;
use crate::build::error::{BuildError, at};
use crate::build::solve::stage::StageBuilder;

/// Maximum number of times one command may mount a secret. Each mount is a copy in memory.
const MAX_SECRET_MOUNTS: usize = 8;

/// Returns the secret `id` as the value of an environment variable.
pub(super) fn secret_as_text<'a>(
    id: &str,
    data: &'a [u8],
    location: &SourceLocation,
) -> Result<&'a str, BuildError> {
    let value = std::str::from_utf8(data).ok().filter(|text| !text.contains('\0'));
    value.ok_or_else(|| {
        at(location)(format!(
            "cannot use secret {id:?} as an environment variable: it must be \
             UTF-8 without NUL bytes"
        ))
    })
}

impl StageBuilder<'_> {
    /// Returns the part of the cache key for a secret or an SSH agent. Its value is not in the key,
    /// so the result belongs to the stack that has provided it.
    fn credential_key(&self, is_provided: bool) -> Value {
        match self.solver.spec.stack.as_str() {
            stack if is_provided && !stack.is_empty() => stack.into(),
            _ => is_provided.into(),
        }
    }

    /// Fetches a secret and adds it to those that are masked. Returns `None` if an optional secret
    /// is missing.
    pub(super) async fn resolve_secret(
        &self,
        id: &str,
        required: bool,
        inputs: &mut Inputs,
        location: &SourceLocation,
    ) -> Result<Option<Arc<[u8]>>, BuildError> {
        let mount_count = inputs.mounted.entry(id.to_owned()).or_default();
        *mount_count += 1;
        if *mount_count > MAX_SECRET_MOUNTS {
            return Err(at(location)(format!(
                "secret {id:?} is mounted more than {MAX_SECRET_MOUNTS} times"
            )));
        }

        let provided = self.solver.on_demand.secret(id).await?;
        // A build without the secret must not reuse a result that was built with it.
        inputs.key_parts.push(self.credential_key(provided.is_some()));
        let Some(secret) = provided else {
            return match required {
                true => Err(at(location)(format!(
                    "secret {id:?} is required; pass it with --secret id={id},src=FILE"
                ))),
                false => Ok(None),
            };
        };

        let data: Arc<[u8]> = secret.data.as_slice().into();
        inputs.secrets.push(Arc::clone(&data));
        Ok(Some(data))
    }

    /// Looks up a forwarded SSH agent. Returns `None` if an optional agent is missing.
    pub(super) async fn resolve_ssh_agent(
        &self,
        id: &str,
        required: bool,
        inputs: &mut Inputs,
        location: &SourceLocation,
    ) -> Result<Option<SshAgent>, BuildError> {
        let socket = match self.solver.ssh.get(id) {
            Some(socket) => Some(socket.clone()),
            None => self.solver.on_demand.ssh_agent(id).await?,
        };
        inputs.key_parts.push(self.credential_key(socket.is_some()));

        if required && socket.is_none() {
            return Err(at(location)(format!("an SSH agent is required; pass it with --ssh {id}")));
        }
        Ok(socket)
    }
}
