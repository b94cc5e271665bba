// Limits the deploy of a form to the objects that its own edit changes.

import { equals } from "@bufbuild/protobuf";
import { DiffAction, type ObjectDiff, ObjectDiffSchema } from "@/generated";

/** How the running stack differs from the source that a form has edited. */
export interface FormBase {
  /** What a deploy of the source would change without the edit. */
  differences: ObjectDiff[];
  /** The objects that the edit changes although a plan hides their values. */
  edited: string[];
}

const findIn = (changes: ObjectDiff[], { kind, name }: ObjectDiff) =>
  changes.find((change) => change.kind === kind && change.name === name);

/** A deploy can skip any service, but only a config that exists. */
function canKeep({ kind, action }: ObjectDiff): boolean {
  if (kind === "config") return action === DiffAction.UPDATE;
  return kind === "service" && action !== DiffAction.REMOVE;
}

/** Returns the differences on which the edit has no effect. `changes` is the plan of the whole source. */
export function keptDifferences(base: FormBase, changes: ObjectDiff[]): ObjectDiff[] {
  return base.differences.filter((difference) => {
    const change = findIn(changes, difference);
    const isUnaffected = change && equals(ObjectDiffSchema, change, difference);
    return isUnaffected && canKeep(difference) && !base.edited.includes(difference.name);
  });
}

/** Returns the differences that a deploy with these `changes` replaces, each with its replaced keys. */
export function replacedDifferences(base: FormBase, changes: ObjectDiff[]): ObjectDiff[] {
  return base.differences.flatMap((difference) => {
    const change = findIn(changes, difference);
    if (!change) return [];
    if (change.action !== DiffAction.UPDATE || difference.fields.length === 0) return [difference];

    const fields = difference.fields.filter((field) =>
      change.fields.some(({ path }) => `${path}.`.startsWith(`${field.path}.`)),
    );
    return fields.length > 0 ? [{ ...difference, fields }] : [];
  });
}

/** Lists differences, as in "service shop_web (image), config shop_motd (data)". */
export function describeDifferences(differences: ObjectDiff[]): string {
  const described = differences.map(({ kind, name, action, fields }) => {
    const keys = action === DiffAction.CREATE ? ["removed"] : fields.map(({ path }) => path);
    return keys.length > 0 ? `${kind} ${name} (${keys.join(", ")})` : `${kind} ${name}`;
  });
  return described.join(", ");
}
