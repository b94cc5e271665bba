//! gRPC server reflection, in both versions that clients use.

use std::convert::Infallible;

use axum::Router;
use axum::extract::Request;
use axum::routing::any;
use http::Response;
use shoal_proto::FILE_DESCRIPTOR_SET;
use shoal_rpc::method::user_services;
use tonic::Status;
use tonic::body::Body;
use tonic_reflection::pb;
use tonic_reflection::server::{Builder, Error};
use tower::{Service, ServiceExt};

/// Adds the reflection services. Their index is built for each stream, so that it takes no memory
/// on the many nodes where reflection is never used.
pub(super) fn add_routes(router: Router) -> Router {
    let path =
        |version| format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
    router
        .route(&path("v1"), any(|request: Request| serve(builder().build_v1(), request)))
        .route(&path("v1alpha"), any(|request: Request| serve(builder().build_v1alpha(), request)))
}

fn builder() -> Builder<'static> {
    let builder = Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(pb::v1::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(pb::v1alpha::FILE_DESCRIPTOR_SET);
    user_services().fold(builder, Builder::with_service_name)
}

async fn serve<S>(server: Result<S, Error>, request: Request) -> Result<Response<Body>, Infallible>
where
    S: Service<Request, Response = Response<Body>, Error = Infallible>,
{
    match server {
        Ok(server) => server.oneshot(request).await,
        Err(error) => Ok(Status::internal(format!("invalid API descriptors: {error}")).into_http()),
    }
}
