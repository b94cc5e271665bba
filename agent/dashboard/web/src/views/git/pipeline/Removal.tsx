import type { GitPreview } from "@/generated";
import { capitalize } from "@/model/format";
import { NodeLink } from "@/ui/text";

/** Says why a preview is being removed, and which nodes have yet to delete its data. */
export function Removal({ preview: { removal, remains } }: { preview: GitPreview }) {
  const nodeIds = remains?.nodeIds ?? [];
  return (
    <div>
      <p>
        <bdi>{capitalize(removal)}</bdi>.
      </p>
      {nodeIds.length > 0 && (
        <p>
          Waits for these nodes to delete its data:{" "}
          {nodeIds.map((id, index) => (
            <span key={id}>
              {index > 0 && ", "}
              <NodeLink id={id} />
            </span>
          ))}
        </p>
      )}
    </div>
  );
}
