// The consequences of a change that need consent. The server derives them; see consequence.proto.

import { type Consequence, ConsequenceKind } from "@/generated";

export type Finding = Pick<Consequence, "kind" | "description">;

/** All consequences of one kind. Consent applies to them together. */
export interface Question {
  kind: ConsequenceKind;
  descriptions: string[];
  /** Changes with the descriptions, so that an answer covers only what the user has read. */
  key: string;
}

/** Returns the name that `shoal-accept` takes, such as "auth-outage". */
export function kindName(kind: ConsequenceKind): string {
  return (ConsequenceKind[kind] ?? "").toLowerCase().replaceAll("_", "-");
}

/** Parses the lines `KIND OBJECT<tab>DESCRIPTION` of a refusal. Omits unknown kinds. */
export function parseRefusal(detail: string): Finding[] {
  return detail.split("\n").flatMap((line) => {
    const [, name = "", description = ""] = line.match(/^([a-z-]+) [^\t]*\t(.*)$/s) ?? [];
    const constant = name.toUpperCase().replaceAll("-", "_") as keyof typeof ConsequenceKind;
    const kind = ConsequenceKind[constant];
    return kind ? [{ kind, description }] : [];
  });
}

/** Groups consequences by kind. Omits unknown kinds, for which the server's refusal has the advice. */
export function questionsOf(findings: Finding[]): Question[] {
  const kinds = [...new Set(findings.map(({ kind }) => kind))].filter(kindName);
  return kinds.map((kind) => {
    const ofKind = findings.filter((finding) => finding.kind === kind);
    const descriptions = [...new Set(ofKind.map(({ description }) => description))];
    return { kind, descriptions, key: [kind, ...descriptions].join("\n") };
  });
}
