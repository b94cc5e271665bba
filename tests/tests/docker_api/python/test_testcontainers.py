"""Tests Shoal with Testcontainers."""

import io
import os
import pathlib
import tempfile
import unittest
from http.client import HTTPConnection

# The tests may themselves run in a container, which is unrelated to the agent under test.
os.environ.update(TESTCONTAINERS_CONNECTION_MODE="docker_host", TESTCONTAINERS_HOST_OVERRIDE="127.0.0.1")

import docker
from testcontainers.core.config import testcontainers_config
from testcontainers.core.container import DockerContainer
from testcontainers.core.image import DockerImage
from testcontainers.core.network import Network
from testcontainers.core.wait_strategies import LogMessageWaitStrategy

# Ryuk's image is only on Docker Hub. This stand-in needs the same socket mount and published port.
RYUK = b"""FROM busybox
CMD test -S /var/run/docker.sock && httpd -p 8080 && echo stand-in Started! && exec sleep 1000
"""
WEB = """FROM busybox
CMD echo $GREETING >/tmp/index.html && httpd -h /tmp && echo ready && exec sleep 1000
"""
client = docker.from_env()


class Testcontainers(unittest.TestCase):
    def test_built_image_serves_the_host_and_its_network(self):
        client.images.build(fileobj=io.BytesIO(RYUK), tag=testcontainers_config.ryuk_image)
        with tempfile.TemporaryDirectory() as context:
            pathlib.Path(context, "Dockerfile").write_text(WEB)
            with DockerImage(path=context, tag="web") as image, Network() as network:
                self.check_server(str(image), network)
        self.assertEqual(client.images.list("web"), [])
        self.assertEqual(client.networks.list(names=[network.name]), [])
        [ryuk] = client.containers.list(all=True)
        self.assertIn("ryuk", ryuk.name)

    def check_server(self, image, network):
        web = DockerContainer(image).with_env("GREETING", "hello").with_exposed_ports(80)
        web.with_network(network).with_network_aliases("web")
        web.waiting_for(LogMessageWaitStrategy("ready").with_poll_interval(0.1))
        with web, DockerContainer("busybox", command="sleep 1000", network=network) as peer:
            connection = HTTPConnection(web.get_container_host_ip(), web.get_exposed_port(80))
            connection.request("GET", "/")
            self.assertEqual(connection.getresponse().read(), b"hello\n")
            self.assertEqual(peer.exec("wget -qO- http://web"), (0, b"hello\n"))


unittest.main(warnings="ignore")
