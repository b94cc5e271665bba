//! Resolves which of a container's namespaces are private and which are shared.

use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::ContainerSpec;
use shoal_runtime::{Namespace, Namespaces};

/// An unrecognized namespace mode.
#[derive(Debug, thiserror::Error)]
#[error("{what} mode {mode:?} is unknown; valid values: {known}")]
pub struct UnknownMode {
    what: &'static str,
    mode: String,
    known: &'static str,
}

/// Resolves the namespace modes of a spec. `id_of` maps a container name to its ID.
///
/// # Errors
///
/// Returns an error if a mode is unknown or names a container that does not exist.
pub(crate) fn namespaces<E: From<UnknownMode>>(
    spec: &ContainerSpec,
    id_of: impl Fn(&str) -> Result<String, E>,
) -> Result<Namespaces, E> {
    let resolve = |mode: &str, what, known| match NamespaceMode::parse(mode) {
        NamespaceMode::Other("" | "private") => Ok(Namespace::Private),
        NamespaceMode::Host => Ok(Namespace::Host),
        NamespaceMode::Container(other) => id_of(other).map(Namespace::Container),
        _ => Err(UnknownMode { what, mode: mode.to_owned(), known }.into()),
    };

    let network = match spec.network_mode.as_str() {
        "default" | "bridge" | "none" => Namespace::Private,
        mode => {
            resolve(mode, "network", "bridge, host, none, container:NAME or a cluster network")?
        }
    };
    let ipc = match spec.ipc_mode.as_str() {
        // Every private IPC namespace is shareable in Shoal, and `none` only omits /dev/shm.
        "shareable" | "none" => "private",
        mode => mode,
    };
    let known = "private, host and container:NAME";

    Ok(Namespaces {
        network,
        ipc: resolve(ipc, "ipc", "private, shareable, none, host and container:NAME")?,
        pid: resolve(&spec.pid_mode, "pid", known)?,
        uts: resolve(&spec.uts_mode, "uts", known)?,
        cgroup: resolve(&spec.cgroup_mode, "cgroup namespace", known)?,
        user: None,
        joins_user: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_docker_modes_and_rejects_others() {
        let of = |network: &str, ipc: &str, pid: &str| {
            let spec = ContainerSpec {
                network_mode: network.to_owned(),
                ipc_mode: ipc.to_owned(),
                pid_mode: pid.to_owned(),
                ..ContainerSpec::default()
            };
            namespaces(&spec, |name| Ok::<_, UnknownMode>(format!("id of {name}")))
        };
        let shared = of("container:web", "shareable", "host").unwrap();
        assert_eq!(shared.network, Namespace::Container("id of web".to_owned()));
        assert_eq!((shared.ipc, shared.pid), (Namespace::Private, Namespace::Host));
        assert_eq!(of("none", "", "").unwrap().network, Namespace::Private);
        let error = of("magic", "", "").unwrap_err().to_string();
        assert!(error.contains("network mode \"magic\" is unknown"), "{error}");
        assert!(of("", "", "other").unwrap_err().to_string().contains("pid mode"));
    }
}
