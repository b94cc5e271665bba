//! The method table: who may call each RPC, and where it is served.
//!
//! Servers reject every path that has no entry, so a new RPC is unreachable until it is listed.

mod table;

use shoal_proto::v1::UserRole;
use tonic::Status;

/// The principals that may call a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// Any client of the node port, with or without a certificate.
    Join,
    /// Any node of the cluster that has not been removed.
    Node,
    /// A current manager.
    Manager,
    /// A user, directly or through a manager, or a current manager on its own behalf.
    Operator,
    /// A user connected to this node. These calls are never forwarded.
    LocalOperator,
}

/// Where a method is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// On the node that receives the request.
    Local,
    /// On the node that the `shoal-target-node` metadata names, by default the receiving node.
    Node,
    /// Like [`Self::Node`], but by default on the node that runs the target container.
    Container(TargetField),
    /// On each node that the request selects. The receiving node merges the responses.
    FanOut,
    /// By the manager on the receiving node.
    Manager,
    /// By the Raft leader.
    Leader,
}

/// The field of the first request message that names the target container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetField {
    /// Field 1, a string.
    Single,
    /// Field 1 of the stream header, which is itself field 1.
    Header,
}

/// Whose calls of a method are recorded as audit events. Denied calls and changes to cluster objects
/// are always recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audit {
    /// No user's calls.
    Never,
    /// The calls of users with a token.
    Tokens,
    /// Every user's calls on a manager.
    Always,
}

/// An entry of the method table.
#[derive(Debug, Clone, Copy)]
pub struct Method {
    /// The RPC's name, without its service.
    pub name: &'static str,
    /// The principals that may call it.
    pub permission: Permission,
    /// The lowest role with which a user may call it.
    pub role: UserRole,
    /// Whose calls are recorded as audit events.
    pub audit: Audit,
    /// Where it is served.
    pub route: Route,
    /// Whether the call runs to completion after the user's client disconnects.
    pub outlives_client: bool,
    /// Whether a client may repeat a call whose outcome is unknown.
    pub is_idempotent: bool,
    /// Whether the handler limits the call to the caller's own login, so that nothing is redacted.
    pub is_self_service: bool,
    /// Whether the call can end the caller's own token or session, and must still get its response.
    pub may_end_caller: bool,
}

impl Method {
    /// Returns the entry for a gRPC path, `/package.Service/Method`.
    ///
    /// # Errors
    /// Returns `Unimplemented` if the table has no such entry.
    pub fn lookup(path: &str) -> Result<&'static Self, Status> {
        let find = || {
            let (service, name) = path.strip_prefix('/')?.split_once('/')?;
            let (_, methods) = table::SERVICES.iter().find(|(known, _)| *known == service)?;
            methods.iter().find(|method| method.name == name)
        };
        find().ok_or_else(|| {
            Status::unimplemented(
                "unknown method; check that the client and the agent have the same version",
            )
        })
    }
}

/// Returns the full names of the services that users can call. The others are internal.
pub fn user_services() -> impl Iterator<Item = &'static str> {
    let is_for_users = |method: &Method| {
        matches!(method.permission, Permission::Operator | Permission::LocalOperator)
    };
    let services = table::SERVICES.iter();
    services.filter(move |(_, methods)| methods.iter().any(is_for_users)).map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn table_lists_every_rpc_exactly_once() {
        let mut unlisted = BTreeSet::new();
        for file in FileDescriptorSet::decode(shoal_proto::FILE_DESCRIPTOR_SET).unwrap().file {
            for service in &file.service {
                for method in &service.method {
                    let (package, service) = (file.package(), service.name());
                    unlisted.insert(format!("/{package}.{service}/{}", method.name()));
                }
            }
        }
        for (service, methods) in table::SERVICES {
            for method in *methods {
                let path = format!("/{service}/{}", method.name);
                assert_eq!(Method::lookup(&path).unwrap().name, method.name);
                let is_declared = unlisted.remove(&path) || service.starts_with("grpc.");
                assert!(is_declared, "{path} is listed twice or is not an RPC");
            }
        }
        assert!(unlisted.is_empty(), "add these RPCs to the method table: {unlisted:?}");
    }

    #[test]
    fn lookup_requires_an_exact_path() {
        for path in [
            "",
            "/shoal.v1.Control/GetAnything",
            "/shoal.v1.Control/GetRoot",
            "/shoal.v1.NodeCa/GetRoot/",
            "/shoal.v1.NodeCa/GetRoot/../../shoal.v1.Control/Backup",
            "//shoal.v1.NodeCa/GetRoot",
        ] {
            assert!(Method::lookup(path).is_err(), "{path}");
        }
    }
}
