#!/usr/bin/env python3
"""Lists, watches and deploys through Shoal's gRPC API.

SHOAL_HOST is a unix:// URL, or the https:// URLs of managers, separated by commas. With https,
SHOAL_TOKEN is an API token, and the file ca.pem holds the CA of the server's certificate.
"""

import argparse
import itertools
import os
import sys
import time
from pathlib import Path

import grpc
from google.rpc import error_details_pb2
from grpc_status import rpc_status
from shoal.v1 import control_pb2, control_pb2_grpc, project_pb2, project_pb2_grpc, stack_source_pb2

HOSTS = os.environ.get("SHOAL_HOST", "unix:///run/shoal/shoal.sock").split(",")


def connect(host):
    if host.startswith("unix://"):
        # The default authority is the socket's path, which is not a valid host name.
        return grpc.insecure_channel(host, [("grpc.default_authority", "localhost")])
    credentials = grpc.composite_channel_credentials(
        grpc.ssl_channel_credentials(Path("ca.pem").read_bytes()),
        grpc.access_token_call_credentials(os.environ["SHOAL_TOKEN"]),
    )
    # Keepalive pings detect a manager that has disappeared without closing the connection.
    options = [("grpc.keepalive_time_ms", 10_000), ("grpc.http2.max_pings_without_data", 0)]
    return grpc.secure_channel(host.removeprefix("https://"), credentials, options)


def describe(summary):
    return f"{summary.service.spec.name} {summary.counts.running}/{summary.counts.desired}"


def list_services(stack):
    control = control_pb2_grpc.ControlStub(connect(HOSTS[0]))
    request = control_pb2.ListServicesRequest(stack=stack)
    while True:
        page = control.ListServices(request)
        for summary in page.services:
            print(describe(summary))
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token


def responses(request):
    """Yields the responses of a watch, and resumes it on the next manager when it is interrupted."""
    for host in itertools.cycle(HOSTS):
        try:
            with connect(host) as channel:
                for response in control_pb2_grpc.ControlStub(channel).Watch(request):
                    if response.reset or response.synced:
                        request.resume_token = response.resume_token
                    yield response
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.UNAVAILABLE:
                raise
            print(f"reconnecting: {error.details()}", file=sys.stderr)
        time.sleep(1)


def watch(stack):
    services, shown = {}, None
    request = control_pb2.WatchRequest(stack=stack, kinds=[control_pb2.WATCH_KIND_SERVICE])
    for response in responses(request):
        if response.reset:
            services.clear()
        for event in response.events:
            if event.removed:
                services.pop(event.id, None)
            else:
                services[event.id] = describe(event.service)
        if response.synced and services != shown:
            print(", ".join(sorted(services.values())) or "no services", flush=True)
            shown = dict(services)


def deploy(file, stack):
    channel = connect(HOSTS[0])
    projects = project_pb2_grpc.ProjectsStub(channel)
    project = stack_source_pb2.ComposeProject(files=[{"path": file.name, "content": file.read_bytes()}])
    result = projects.ValidateProject(project_pb2.ValidateProjectRequest(stack=stack, project=project))
    for problem in result.diagnostics:
        print(f"{problem.file}:{problem.line}:{problem.column}: {problem.message}", file=sys.stderr)
    if not result.valid:
        sys.exit(1)
    deployed = projects.DeployProject(project_pb2.DeployProjectRequest(stack=stack, project=project)).deployed
    request = control_pb2.WatchRolloutRequest(services=deployed.awaited, monitor={"seconds": 1})
    *_, outcome = control_pb2_grpc.ControlStub(channel).WatchRollout(request, timeout=600)
    if outcome.state != control_pb2.ROLLOUT_STATE_DONE:
        sys.exit("\n".join(outcome.reasons))
    print(f"deployed {deployed.stack.spec.name}, revision {deployed.stack.revision}")


def explain(error):
    """Formats an error with the details that a program would branch on."""
    status, info = rpc_status.from_call(error), error_details_pb2.ErrorInfo()
    if status and any(detail.Unpack(info) for detail in status.details):
        return f"{error.details()} (reason {info.reason}, kind {info.metadata.get('kind')})"
    return f"{error.details()} ({error.code().name})"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    for name, function in [("list", list_services), ("watch", watch), ("deploy", deploy)]:
        command = commands.add_parser(name)
        if function is deploy:
            command.add_argument("file", type=Path)
        command.add_argument("stack", nargs="?", default="")
        command.set_defaults(function=function)
    arguments = vars(parser.parse_args())
    try:
        arguments.pop("function")(**arguments)
    except grpc.RpcError as error:
        sys.exit(f"error: {explain(error)}")
    except KeyboardInterrupt:
        pass


if __name__ == "__main__":
    main()
