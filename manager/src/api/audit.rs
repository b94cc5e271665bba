//! Handler of the `Audit` service.

use shoal_proto::v1::audit_server::Audit;
use shoal_proto::v1::{RecordAuditEventsRequest, RecordAuditEventsResponse};
use tonic::{Request, Response, Status};

use super::Api;

#[tonic::async_trait]
impl Audit for Api {
    async fn record_audit_events(
        &self,
        request: Request<RecordAuditEventsRequest>,
    ) -> Result<Response<RecordAuditEventsResponse>, Status> {
        let events = request.into_inner().events;
        let recorded = self.change(|_, _, changes| {
            events.iter().for_each(|event| changes.record_event(event.clone()));
            Ok(RecordAuditEventsResponse {})
        });
        Ok(Response::new(recorded.await?.0))
    }
}
