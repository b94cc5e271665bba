import type { ObjectDiff, StackDrift } from "@/generated";

/** Returns the changes by hand whose objects or keys the `changes` of a plan touch. */
export function driftTouchedBy(changes: ObjectDiff[], drift: StackDrift[]): StackDrift[] {
  return drift.filter(({ kind, name, keys, uploaded }) => {
    const change = changes.find((object) => object.kind === kind && object.name === name);
    if (!change || uploaded) return false;
    const isTouched = (key: string) =>
      change.fields.some(({ path }) => `${path}.`.startsWith(`${key}.`));
    return keys.length === 0 || keys.some(isTouched);
  });
}
