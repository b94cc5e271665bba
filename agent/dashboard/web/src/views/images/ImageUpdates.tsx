import { cluster, stackNameOf } from "@/state/cluster";
import { lazy } from "@/ui/lazy";

const ImageUpdateCard = lazy(async () => (await import("./ImageUpdateCard")).ImageUpdateCard);

/** Shows the services that follow their tags, if there are any. Both filters are optional. */
export function ImageUpdates({ stack = "", service = "" }: { stack?: string; service?: string }) {
  const followers = cluster.services.list.filter(
    (candidate) =>
      candidate.spec?.imageUpdate &&
      (!stack || stackNameOf(candidate) === stack) &&
      (!service || candidate.spec.name === service),
  );
  if (followers.length === 0) return null;
  const versions = followers.flatMap((follower) => [
    follower,
    cluster.stacks.get(follower.stackId),
  ]);
  const version = versions.map((object) => object?.meta?.version).join();
  return <ImageUpdateCard stack={stack} service={service} version={version} />;
}
