import { api, onNode } from "@/api/client";

/**
 * Returns the name by which `node` finds a debug image. Nodes fetch images from each other only by
 * digest. So if `node` lacks an image that the connected manager has, this pins it, as a deploy does.
 */
export async function locateImage(image: string, node: string): Promise<string> {
  if (!image || image.includes("@")) return image;

  const has = (options = {}) =>
    api.images.inspectImage({ image }, options).then(Boolean, () => false);
  const [isOnNode, isOnManager] = await Promise.all([has(onNode(node)), has()]);
  if (isOnNode || !isOnManager) return image;

  // After a refusal, the node reports why it cannot pull the image.
  const pinned = await api.images.resolveImage({ reference: image }).catch(() => undefined);
  return pinned ? `${image}@${pinned.digest}` : image;
}
