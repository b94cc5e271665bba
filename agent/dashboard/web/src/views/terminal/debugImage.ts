import type { CallOptions } from "@connectrpc/connect";
import { api, onNode } from "@/api/client";
import { NodeRole, NodeState } from "@/generated";
import { cluster } from "@/state/cluster";

/** Returns the digest of the copy of `image` on the node that `options` select, if it has one. */
async function digestOf(image: string, options: CallOptions): Promise<string | undefined> {
  try {
    await api.images.inspectImage({ image }, options);
    return (await api.images.resolveImage({ reference: image }, options)).digest;
  } catch {
    return undefined;
  }
}

/**
 * Returns the name by which `node` finds a debug image. Nodes fetch images from each other only by
 * digest. So if `node` lacks an image, this pins it to the digest on which the managers that have it
 * agree. A worker's tag does not count, because that worker could then choose what other nodes run.
 */
export async function locateImage(image: string, node: string): Promise<string> {
  if (!image || image.includes("@")) return image;
  const isOnNode = await api.images
    .inspectImage({ image }, onNode(node))
    .then(Boolean, () => false);
  if (isOnNode) return image;

  const managers = cluster.nodes.list.filter(
    ({ spec, status }) => spec?.role === NodeRole.MANAGER && status?.state === NodeState.READY,
  );
  // A deployer may be allowed to ask only the connected manager.
  const sources = [{}, ...managers.map(({ id }) => onNode(id))];
  const digests = await Promise.all(sources.map((options) => digestOf(image, options)));
  const [digest, other] = new Set(digests.filter(Boolean));
  // Otherwise, the node reports why it cannot pull the image.
  return digest && !other ? `${image}@${digest}` : image;
}
