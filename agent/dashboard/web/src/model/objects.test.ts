import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { ClusterVolumeSchema, ServiceSchema, VolumeReplicas } from "@/generated";
import { replicaVolumes } from "./objects";

test("scaling offers separate copies of writable volumes, but not of host paths", () => {
  const mounts = [
    { source: "/srv/data" },
    { source: "/srv/uploads", replicas: VolumeReplicas.SHARED },
    { source: "queue" },
    { source: "assets", readOnly: true },
  ];
  const service = create(ServiceSchema, { spec: { name: "db", task: { container: { mounts } } } });
  const volumes = mounts.map(({ source }) =>
    create(ClusterVolumeSchema, { name: source, users: [{ service: "db" }] }),
  );
  assert.deepEqual(replicaVolumes(service, volumes), {
    undecided: ["queue"],
    shared: ["/srv/data"],
  });
});
