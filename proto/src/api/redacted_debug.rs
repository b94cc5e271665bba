//! `Debug` implementations that redact credentials and secrets.

use std::fmt;

use crate::v1::{BuildSecret, RegistryAuth};

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegistryAuth({:?} at {:?}, …)", self.username, self.registry)
    }
}

impl fmt::Debug for BuildSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BuildSecret({:?}, …)", self.id)
    }
}

/// Implements `Debug` to print only the names of these messages.
macro_rules! opaque {
    ($($message:ident),*) => {$(
        impl fmt::Debug for crate::v1::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(concat!(stringify!($message), "(…)"))
            }
        }
    )*};
}

opaque!(
    BackupSecrets,
    ClusterRepository,
    DnsAccount,
    SetDnsProviderRequest,
    GetBackupKeyResponse,
    RestoreClusterRequest,
    SetBackupPolicyRequest,
    SetBackupPolicyResponse
);

#[cfg(test)]
mod tests {
    use crate::v1::{PullImageRequest, RegistryAuth};

    #[test]
    fn debug_output_redacts_credentials() {
        let login = RegistryAuth {
            registry: "registry.lan".to_owned(),
            username: "ann".to_owned(),
            password: "SECRET".to_owned(),
            identity_token: "SECRET".to_owned(),
        };
        let shown =
            format!("{:?}", PullImageRequest { registry_auth: Some(login), ..Default::default() });
        assert!(shown.contains("ann") && !shown.contains("SECRET"), "{shown}");
    }
}
