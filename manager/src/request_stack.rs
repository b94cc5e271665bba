//! Finds the stack that a request concerns, for the field `stack` of the request's span.

use std::collections::BTreeMap;

use http::Request;
use prost::Message;
use shoal_core::access::target::{nested_target, target};
use shoal_core::deploy::STACK_LABEL;
use shoal_core::rules::lookup;
use shoal_core::store::Store;
use shoal_rpc::method::{Method, Route, TargetField};
use shoal_rpc::{framing, trace};
use tonic::Status;
use tonic::body::Body;

use crate::leader_proxy::MAX_REQUEST;
use crate::raft::Raft;

/// Reads a stack's name from the first message of a request.
type Finder = fn(&Store, &[u8]) -> Option<String>;

/// Partial view of a request that selects a stack or a service.
#[derive(Message)]
struct Selection {
    #[prost(string, tag = "1")]
    stack: String,
    #[prost(string, tag = "2")]
    service: String,
}

/// Partial view of a request whose field 1 is a message.
#[derive(Message)]
struct Wrapper {
    #[prost(bytes = "vec", tag = "1")]
    inner: Vec<u8>,
}

/// Partial view of a `ServiceSpec`.
#[derive(Message)]
struct ServiceLabels {
    #[prost(btree_map = "string, string", tag = "2")]
    labels: BTreeMap<String, String>,
}

/// Records the stack of an authorized request. Returns the request unread if its span is disabled.
pub(crate) async fn record(raft: &Raft, request: Request<Body>) -> Result<Request<Body>, Status> {
    let method = trace::is_enabled().then(|| Method::lookup(request.uri().path()).ok()).flatten();
    // gRPC's health service also has a method `Watch`.
    let method = method.filter(|_| !request.uri().path().starts_with("/grpc."));
    let Some(find) = method.and_then(finder) else { return Ok(request) };
    let (head, body) = request.into_parts();
    let (message, rest) = framing::split_first_message(body, MAX_REQUEST).await?;
    if let Some(stack) = find(&raft.store(), &message) {
        trace::record_stack(&stack);
    }
    Ok(Request::from_parts(head, framing::prepend_message(&message, rest)))
}

/// Returns the finder for a method that may concern a stack. Finders decode only the names, because
/// a whole message can take far more memory than its encoding.
fn finder(method: &Method) -> Option<Finder> {
    Some(match (method.route, method.name) {
        (_, "DeployStack") => |_, message| nested_target(message).ok(),
        (_, "PlanStack" | "AdmitStack") => {
            |_, message| nested_target(&Wrapper::decode(message).ok()?.inner).ok()
        }
        (_, "GetStack" | "RemoveStack" | "RollbackStack" | "ReleaseReservations")
        | (_, "ListStackRevisions" | "GetStackRevision" | "GetDeployState")
        | (_, "SetGitSource" | "GetGitSource" | "RemoveGitSource" | "SyncGitSource")
        | (_, "SuspendGitSource" | "ReviewGitSync" | "WatchGitSync")
        | (_, "ScanGitHostKeys" | "PollGitSource")
        | (_, "StartBackupRun" | "ListBackups" | "ListImageUpdates" | "CheckImageUpdates")
        | (_, "RestoreStack" | "GetStackRestore" | "OpenStack" | "SetMaintenance")
        | (_, "ValidateProject" | "PlanProject" | "DeployProject")
        | (_, "ListServices" | "ListRoutes" | "CloneStack" | "SetStackRunState")
        | (_, "PromoteStack" | "ApproveStack" | "PlanShutdown" | "ListOperations") => {
            |_, message| target(message).ok()
        }
        (_, "ListTasks" | "ListClosedPorts" | "Logs" | "Watch") => |store, message| {
            let Selection { stack, service } = Selection::decode(message).ok()?;
            if stack.is_empty() { of_service(store, &service) } else { Some(stack) }
        },
        (_, "CreateService") => |_, message| {
            let spec = Wrapper::decode(message).ok()?.inner;
            ServiceLabels::decode(&*spec).ok()?.labels.remove(STACK_LABEL)
        },
        (_, "GetService" | "UpdateService" | "ScaleService" | "SetServiceRunState")
        | (_, "RollbackService" | "RemoveService" | "ApplyImageUpdate") => {
            |store, message| of_service(store, &target(message).ok()?)
        }
        // The last of the awaited services stands for all of them.
        (_, "WatchRollout") => |store, message| of_service(store, &nested_target(message).ok()?),
        (Route::Container(TargetField::Single), _) => {
            |store, message| of_container(store, &target(message).ok()?)
        }
        (Route::Container(TargetField::Header), _) => {
            |store, message| of_container(store, &nested_target(message).ok()?)
        }
        _ => return None,
    })
}

fn of_service(store: &Store, name: &str) -> Option<String> {
    let stack = lookup::service(store, name).ok()?.stack?;
    Some(store.stack(stack)?.spec.name.clone())
}

fn of_container(store: &Store, name: &str) -> Option<String> {
    let task = lookup::container(store, name).or_else(|_| lookup::task(store, name)).ok()?;
    of_service(store, &task.service.to_string())
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1;

    use super::*;

    #[test]
    fn finds_the_stack_in_nested_messages() {
        let spec = Some(v1::StackSpec { name: "shop".to_owned(), ..Default::default() });
        let deploy = v1::DeployStackRequest { spec, ..Default::default() };
        let plan = v1::PlanStackRequest { deploy: Some(deploy.clone()), ..Default::default() };
        let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
        let spec = Some(v1::ServiceSpec { labels, ..Default::default() });
        let create = v1::CreateServiceRequest { spec, ..Default::default() };
        for (path, message) in [
            ("/shoal.v1.Control/DeployStack", deploy.encode_to_vec()),
            ("/shoal.v1.Stacks/PlanStack", plan.encode_to_vec()),
            ("/shoal.v1.Control/CreateService", create.encode_to_vec()),
        ] {
            let find = finder(Method::lookup(path).unwrap()).unwrap();
            assert_eq!(find(&Store::default(), &message).as_deref(), Some("shop"), "{path}");
        }
    }
}
