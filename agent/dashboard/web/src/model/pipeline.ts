// Arranges the Git sources that follow or preview each other. The leader decides all of their states.

import type { GitSource } from "@/generated";
import { plural } from "./format";
import { sortedBy } from "./objects";

/** The API lists at most this many commits or branches. */
const MAX_LISTED = 50;

export interface PreviewGroup {
  /** Name of the stack whose branches these are. */
  parent: string;
  /** The source of that stack, unless the user cannot see it. */
  source?: GitSource;
  previews: GitSource[];
}

export interface Pipeline {
  previewGroups: PreviewGroup[];
  /** The other sources. Each stage follows the stage before it. */
  stages: GitSource[][];
}

/** Relations use IDs, because a source that is created again under its name is another source. */
const upstreamId = ({ preview, follow }: GitSource) => preview?.parentId ?? follow?.sourceId;

/** Returns the first source of the chain that `source` is in, of those among `sources`. */
function rootOf(sources: readonly GitSource[], source: GitSource): GitSource {
  const visited = new Set([source.id]);
  for (let current = source; ; ) {
    const id = upstreamId(current);
    const upstream = sources.find((other) => other.id === id);
    if (!upstream || visited.has(upstream.id)) return current;
    visited.add(upstream.id);
    current = upstream;
  }
}

function previewsOf(sources: readonly GitSource[], parentId: string): GitSource[] {
  const previews = sources.filter(({ preview }) => preview?.parentId === parentId);
  return sortedBy(previews, ({ preview }) => preview?.branch ?? "");
}

/** Returns the pipeline that `source` takes part in, which is the same for all of its members. */
export function pipelineOf(sources: readonly GitSource[], source: GitSource): Pipeline {
  const root = rootOf(sources, source);
  if (root.preview) {
    const { parent, parentId } = root.preview;
    return { previewGroups: [{ parent, previews: previewsOf(sources, parentId) }], stages: [] };
  }

  const stages: GitSource[][] = [];
  for (let stage = [root]; stage.length > 0; ) {
    stages.push(stage);
    const ids = stage.map(({ id }) => id);
    stage = sources.filter(
      ({ id, follow }) => id !== root.id && ids.includes(follow?.sourceId ?? ""),
    );
  }

  const previewGroups = stages
    .flat()
    .map((source) => ({ parent: source.stack, source, previews: previewsOf(sources, source.id) }))
    .filter(({ source, previews }) => source.previews || previews.length > 0);
  return { previewGroups, stages };
}

/** Describes how `source` relates to others, as in "Follows staging". Empty if it stands alone. */
export function describeRelations(sources: readonly GitSource[], source: GitSource): string[] {
  const { id, preview, follow, previews } = source;
  const followers = sources.filter((other) => other.follow?.sourceId === id);
  const count = previewsOf(sources, id).length;
  return [
    preview && `Preview of ${preview.parent}`,
    follow && `Follows ${follow.stack}`,
    followers.length > 0 && `Followed by ${followers.map(({ stack }) => stack).join(", ")}`,
    previews && (count > 0 ? plural(count, "preview") : "Previews are on"),
  ].filter((relation) => typeof relation === "string");
}

/** Counts the commits that a followed stack is ahead by, of which the API may omit some. */
export function countCommits({ length }: readonly unknown[]): string {
  return length < MAX_LISTED ? plural(length, "commit") : `${length} or more commits`;
}
