"""Tests Shoal with docker-py. The argument is a registry with the user ann and the password pass."""

import io
import sys
import tarfile
import unittest

import docker
from docker import errors

REGISTRY = sys.argv.pop(1)
client = docker.from_env()


def build(dockerfile, **options):
    return client.images.build(fileobj=io.BytesIO(dockerfile.encode()), **options)[0]


class DockerPy(unittest.TestCase):
    def test_system(self):
        self.assertTrue(client.ping())
        self.assertEqual(client.info()["OSType"], "linux")
        self.assertIn(["busybox:latest"], [image["RepoTags"] for image in client.df()["Images"]])

    def test_run_returns_output_and_exit_code(self):
        self.assertEqual(client.containers.run("busybox", "echo hello", remove=True), b"hello\n")
        with self.assertRaises(errors.ContainerError) as raised:
            client.containers.run("busybox", ["sh", "-c", "echo bad >&2; exit 3"], remove=True)
        self.assertEqual((raised.exception.exit_status, raised.exception.stderr), (3, b"bad\n"))

    def test_missing_objects_raise_specific_errors(self):
        self.assertRaises(errors.ImageNotFound, client.images.get, "missing")
        self.assertRaises(errors.ImageNotFound, client.containers.create, "missing")
        for objects in client.containers, client.networks, client.volumes:
            self.assertRaises(errors.NotFound, objects.get, "missing")

    def test_container_lifecycle(self):
        events = client.events(decode=True, filters={"label": "app=py", "event": "die"})
        network, volume = client.networks.create("py"), client.volumes.create("py")
        container = client.containers.run(
            "busybox", "sleep 1000", detach=True, labels={"app": "py"}, network="py", volumes=["py:/data"]
        )
        self.assertEqual(client.containers.list(filters={"label": "app=py"}), [container])
        result = container.exec_run(["sh", "-c", "echo out | tee /data/a; echo err >&2; exit 2"], demux=True)
        self.assertEqual(result, (2, (b"out\n", b"err\n")))
        archive = b"".join(container.get_archive("/data/a")[0])
        self.assertEqual(tarfile.open(fileobj=io.BytesIO(archive)).getnames(), ["a"])
        container.put_archive("/tmp", archive)
        self.assertIn({"Path": "/tmp/a", "Kind": 1}, container.diff())
        self.assertGreater(container.stats(stream=False, one_shot=True)["memory_stats"]["usage"], 0)
        container.kill()
        self.assertEqual(container.wait()["StatusCode"], 137)
        self.assertEqual(next(events)["Actor"]["ID"], container.id)
        for created in container, network, volume:
            created.remove()

    def test_commit_merges_the_config(self):
        container = client.containers.create("busybox", "true", environment={"A": "1", "B": "1"})
        config = {"Env": ["B=2"], "Cmd": ["sh", "-c", "echo $A$B$C$D"], "Labels": {"a": "b"}}
        image = container.commit("committed", conf=config, changes="ENV C=3\nENV D=4")
        self.assertEqual(image.labels, {"a": "b"})
        self.assertEqual(client.containers.run(image, remove=True), b"1234\n")

    def test_build_push_and_pull(self):
        name = f"{REGISTRY}/py:1"
        image = build("FROM scratch\nCOPY Dockerfile /", tag=name, labels={"built": "py"})
        self.assertEqual(client.api.images(name)[0]["Labels"], {"built": "py"})
        self.assertRaises(errors.BuildError, build, "FROM busybox\nRUN false")
        client.login("ann", "pass", registry=REGISTRY)
        pushed = list(client.images.push(name, stream=True, decode=True))[-1]["aux"]
        remote = client.images.get_registry_data(name)
        self.assertEqual((remote.id, remote.attrs["Descriptor"]["size"]), (pushed["Digest"], pushed["Size"]))
        saved = b"".join(image.save())
        client.images.remove(name)
        self.assertEqual(remote.pull(), image)
        self.assertEqual(client.images.load(saved), [image])

    def test_services(self):
        service = client.services.create("busybox", ["sleep", "1000"], name="py", stop_grace_period=0)
        self.assertEqual(client.services.list(filters={"name": "py"}), [service])
        self.assertEqual(client.nodes.list()[0].attrs["Spec"]["Role"], "manager")
        service.remove()


unittest.main(warnings="ignore")
