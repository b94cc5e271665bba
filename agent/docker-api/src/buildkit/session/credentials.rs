//! The client's build secrets and registry credentials.

use shoal_proto::v1::{BuildSecret, RegistryAuth};
use tonic::Status;

use super::connection::{Session, cannot};
use super::messages::{BytesMessage, CredentialsResponse};

const GET_SECRET: &str = "/moby.buildkit.secrets.v1.Secrets/GetSecret";
const CREDENTIALS: &str = "/moby.filesync.v1.Auth/Credentials";

impl Session {
    pub(super) async fn secret(&self, id: String) -> Result<Option<BuildSecret>, Status> {
        let found = self.look_up::<BytesMessage>(GET_SECRET, &id).await;
        let found = found.map_err(|status| cannot(&format!("read secret {id:?}"), &status))?;
        Ok(found.map(|secret| BuildSecret { id, data: secret.data.to_vec() }))
    }

    /// Fetches the credentials for a registry, which is named as in image names.
    pub(crate) async fn registry_auth(
        &self,
        registry: &str,
    ) -> Result<Option<RegistryAuth>, Status> {
        let host = if registry == "docker.io" { "registry-1.docker.io" } else { registry };
        let found = self.look_up::<CredentialsResponse>(CREDENTIALS, host).await;
        let found =
            found.map_err(|status| cannot(&format!("get credentials for {registry}"), &status))?;
        let CredentialsResponse { username, secret } = found.unwrap_or_default();
        let auth = RegistryAuth { registry: registry.to_owned(), ..RegistryAuth::default() };
        Ok(match (username.is_empty(), secret.is_empty()) {
            (true, true) => None,
            (true, false) => Some(RegistryAuth { identity_token: secret, ..auth }),
            (false, _) => Some(RegistryAuth { username, password: secret, ..auth }),
        })
    }
}
