# Lint rules for the .proto files. `make lint` applies them.
version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
    # The API reference is generated from these comments.
    - COMMENT_RPC
  except:
    # "Service" names a Shoal object, so a gRPC service called ContainerService would mislead.
    - SERVICE_SUFFIX
  # New files follow all other rules.
  ignore_only:
    # The zero value of these enums is the setting's default, so that clients can omit it.
    ENUM_ZERO_VALUE_SUFFIX:
      - proto/shoal/v1/build.proto
      - proto/shoal/v1/cluster.proto
      - proto/shoal/v1/cluster_volume.proto
      - proto/shoal/v1/container.proto
      - proto/shoal/v1/container_spec.proto
      - proto/shoal/v1/control.proto
      - proto/shoal/v1/encryption.proto
      - proto/shoal/v1/endpoint.proto
      - proto/shoal/v1/payload.proto
      - proto/shoal/v1/port.proto
      - proto/shoal/v1/service.proto
      - proto/shoal/v1/task.proto
    # These services deliberately share messages, such as ContainerRequest and LogEntry.
    RPC_REQUEST_RESPONSE_UNIQUE: &shared_messages
      - proto/shoal/v1/build.proto
      - proto/shoal/v1/cluster_repository.proto
      - proto/shoal/v1/container.proto
      - proto/shoal/v1/control.proto
      - proto/shoal/v1/node.proto
      - proto/shoal/v1/raft.proto
      - proto/shoal/v1/session.proto
      - proto/shoal/v1/volume.proto
      - proto/shoal/v1/volume_operation.proto
    RPC_REQUEST_STANDARD_NAME: *shared_messages
    RPC_RESPONSE_STANDARD_NAME: *shared_messages
# Checked against baseline.binpb, which holds the files of the last release.
breaking:
  use:
    # Names count too, because `--format api` prints them.
    - WIRE_JSON
    - PACKAGE_SERVICE_NO_DELETE
    - RPC_NO_DELETE
