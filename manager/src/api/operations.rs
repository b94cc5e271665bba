//! Handlers that list and cancel operations. A deployer learns nothing about those of other stacks.

use std::collections::BTreeMap;
use std::time::SystemTime;

use shoal_core::access::{Denied, Policy};
use shoal_core::operation::control::{self, CancelError};
use shoal_core::store::Store;
use shoal_proto::StatusExt as _;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{CancelOperationResponse, ErrorReason, Operation, OperationKind, UserRole};
use shoal_rpc::auth::User;
use tonic::Status;

use super::Api;
use super::error::denied_status;
use super::volume_operations::operation_status;

/// Stands for the title of an operation that the user may not see.
pub(super) const FOREIGN_OPERATION: &str = "an operation on another stack";

impl Api {
    /// Returns the operations of the named stack, or all for an empty name, oldest first.
    pub(super) async fn handle_list_operations(
        &self,
        stack: &str,
    ) -> Result<Vec<Operation>, Status> {
        let store = self.store().await?;
        let now = SystemTime::now();
        let mut operations = control::list(&store, now);
        let waiting = self.shared.waiters.lock().list(now);
        add_requests(&mut operations, waiting);

        conceal(&mut operations, |operation| self.may_see(&store, operation));
        if !stack.is_empty() {
            operations.retain(|operation| operation.stacks.iter().any(|name| name == stack));
        }
        operations.sort_by_key(|operation| operation.started_at.as_ref().map(system_time));
        Ok(operations)
    }

    pub(super) async fn handle_cancel_operation(
        &self,
        id: &str,
    ) -> Result<CancelOperationResponse, Status> {
        let reason = self.cancellation();
        if let Some(operation) = self.cancel_request(&self.store().await?, id, &reason)? {
            let notes = vec!["the request was still waiting, and has changed nothing".to_owned()];
            return Ok(CancelOperationResponse { operation: Some(operation), notes });
        }

        let canceled = self.change_with_warnings(None, |store, context, changes| {
            let found = control::find(store, id, context.now);
            let visible = found.filter(|activity| self.may_see(store, &activity.operation));
            let activity = visible.ok_or_else(|| unknown_operation(id))?;
            if let Some(user) = self.deployer() {
                Policy::new(store, &user.access)
                    .authorize_volume_cancel(&activity.operation.volume_operation_id)
                    .map_err(|denied| denied_status(denied, user))?;
            }

            let notes = control::cancel(store, &activity, &reason, context, changes)
                .map_err(cancel_status)?;
            Ok((activity.operation, notes))
        });
        let (((operation, mut notes), warnings), _) = canceled.await?;
        notes.extend(warnings);
        Ok(CancelOperationResponse { operation: Some(operation), notes })
    }

    /// Fails the waiting request with the given ID. Returns `None` if the user sees no such request.
    fn cancel_request(
        &self,
        store: &Store,
        id: &str,
        reason: &str,
    ) -> Result<Option<Operation>, Status> {
        let is_selected =
            |operation: &Operation| operation.id == id && self.may_see(store, operation);
        let mut waiters = self.shared.waiters.lock();
        let Some((caller, waiter)) = waiters.find(SystemTime::now(), is_selected) else {
            return Ok(None);
        };

        if let Some(user) = self.deployer().filter(|_| waiter.needs_admin) {
            let subject = format!("canceling {}", waiter.operation.title());
            return Err(denied_status(Denied::Admin { subject }, user));
        }
        waiters.cancel(&caller, reason);
        Ok(Some(waiter.operation))
    }

    /// Returns the result of an operation that the user cancels, such as "canceled by ann".
    pub(super) fn cancellation(&self) -> String {
        let user = self.author().map(|author| author.user.as_str()).filter(|user| !user.is_empty());
        format!("canceled by {}", user.unwrap_or("the user"))
    }

    pub(super) fn may_see(&self, store: &Store, operation: &Operation) -> bool {
        let visible = self.scope(store);
        if !visible.is_unlimited() {
            let stacks = &operation.stacks;
            return !stacks.is_empty() && stacks.iter().all(|stack| visible.has_stack(stack));
        }

        let deployer = self.deployer();
        deployer.is_none_or(|user| Policy::new(store, &user.access).owns_operation(operation))
    }

    fn deployer(&self) -> Option<&User> {
        self.user.as_ref().filter(|user| user.access.role() == UserRole::Deployer)
    }
}

/// Adds the waiting requests. The submit of a sync is a step of a sync that is already listed.
fn add_requests(operations: &mut Vec<Operation>, requests: Vec<Operation>) {
    for request in requests {
        let is_its_sync = |listed: &&mut Operation| {
            listed.kind() == OperationKind::Sync
                && (listed.kind, &listed.stacks) == (request.kind, &request.stacks)
        };
        match operations.iter_mut().find(is_its_sync) {
            Some(sync) => {
                sync.waiting_for = request.waiting_for;
                sync.waiting_for_id = request.waiting_for_id;
            }
            None => operations.push(request),
        }
    }
}

/// Removes the operations that the user may not see, and the references to them.
fn conceal(operations: &mut Vec<Operation>, may_see: impl Fn(&Operation) -> bool) {
    let visibility: BTreeMap<String, bool> =
        operations.iter().map(|operation| (operation.id.clone(), may_see(operation))).collect();
    operations.retain(may_see);

    for operation in operations.iter_mut().filter(|listed| !listed.waiting_for_id.is_empty()) {
        operation.waiting_for = match visibility.get(&operation.waiting_for_id) {
            Some(true) => continue,
            Some(false) => FOREIGN_OPERATION.to_owned(),
            // The operation has just ended.
            None => String::new(),
        };
        operation.waiting_for_id.clear();
    }
}

fn unknown_operation(id: &str) -> Status {
    let message = format!(
        "no such operation: {id}; it may have ended. Check the running operations (\"ctl \
         operation ls\")"
    );
    Status::not_found(message).with_object(ErrorReason::NotFound, "operation", id)
}

fn cancel_status(error: CancelError) -> Status {
    match error {
        CancelError::Volume(error) => operation_status(error),
        CancelError::NotCancelable(_) => Status::failed_precondition(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(id: &str, stack: &str, waiting_for_id: &str) -> Operation {
        Operation {
            id: id.to_owned(),
            stacks: vec![stack.to_owned()],
            waiting_for: waiting_for_id.to_uppercase(),
            waiting_for_id: waiting_for_id.to_owned(),
            ..Operation::default()
        }
    }

    #[test]
    fn foreign_operations_leave_no_id_or_title() {
        let mut operations = vec![
            operation("foreign", "wiki", ""),
            operation("first", "shop", "foreign"),
            operation("second", "shop", "first"),
            operation("third", "shop", "ended"),
        ];
        conceal(&mut operations, |operation| operation.stacks == ["shop"]);

        let first = Operation {
            waiting_for: FOREIGN_OPERATION.to_owned(),
            ..operation("first", "shop", "")
        };
        assert_eq!(
            operations,
            [first, operation("second", "shop", "first"), operation("third", "shop", "")]
        );
    }

    #[test]
    fn waiting_submit_is_shown_as_its_sync() {
        let sync = |id, waiting_for_id| Operation {
            kind: OperationKind::Sync.into(),
            ..operation(id, "shop", waiting_for_id)
        };
        let mut operations = vec![sync("sync", "")];
        add_requests(&mut operations, vec![sync("submit", "dump"), operation("move", "shop", "")]);
        assert_eq!(operations, [sync("sync", "dump"), operation("move", "shop", "")]);
    }
}
