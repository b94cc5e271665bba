// The form fields and table columns for the permissions of users, tokens and rules.

import { create } from "@bufbuild/protobuf";
import { useState } from "preact/hooks";
import { type Access, AccessSchema, UserRole } from "@/generated";
import { coversAllStacks, unknownStacks } from "@/model/access";
import { sentenceCase } from "@/model/format";
import { nameOf } from "@/model/objects";
import { cluster } from "@/state/cluster";
import { shortName, user } from "@/state/user";
import { Tags } from "@/ui/Badge";
import { FormDialog } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField, TextField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import type { Column } from "@/ui/Table";
import { withRemainingSources } from "./remainingSources";

const ROLES = new Map([
  [UserRole.VIEWER, "Reads state and logs. Sees no secrets or environment values."],
  [UserRole.DEPLOYER, "Manages the listed stacks, without access to the hosts."],
  [UserRole.ADMIN, "May do everything. Equivalent to root on every node."],
]);
const STACKS_HINT = "Names or patterns, such as: shop, preview-*";

export const roleName = (role = UserRole.UNSPECIFIED) => sentenceCase(UserRole[role]);
export const words = (text: string) => text.match(/[^\s,]+/g) ?? [];
export const lines = (text: string) => text.match(/\S(.*\S)?/g) ?? [];

export const ACCESS_COLUMNS: Column<{ access?: Access }>[] = [
  { title: "Role", cell: ({ access }) => roleName(access?.role) },
  {
    title: "Stacks",
    cell: ({ access }) =>
      coversAllStacks(access) ? "All stacks" : <Tags values={access?.stacks ?? []} />,
  },
  { title: "Grants", kind: "text", cell: ({ access }) => <Tags values={access?.grants ?? []} /> },
];

/** Reads the values of `AccessFields`. */
export function readAccess(field: (name: string) => string): Access {
  return create(AccessSchema, {
    role: Number(field("role")),
    stacks: words(field("stacks")),
    // Only a path or a constraint can contain spaces and commas.
    grants: lines(field("grants")).flatMap((line) =>
      /^(bind|constraint)=/.test(line) ? line : words(line),
    ),
  });
}

/** The stacks and grants outlast a change of the role, because an empty field can lift a limit. */
export function AccessFields({ access }: { access?: Access }) {
  const [role, setRole] = useState(access?.role ?? UserRole.VIEWER);
  const [stacks, setStacks] = useState(access?.stacks.join(", ") ?? "");
  const [grants, setGrants] = useState(access?.grants.join("\n") ?? "");
  const isDeployer = role === UserRole.DEPLOYER;
  const known = [...cluster.stacks.list.map(nameOf), ...(access?.stacks ?? [])];
  const unknown = unknownStacks(words(stacks), known);

  return (
    <>
      <SelectField
        label="Role"
        name="role"
        hint={ROLES.get(role)}
        value={role}
        onChange={(event) => setRole(Number(event.currentTarget.value))}
      >
        {[...ROLES.keys()].map((value) => (
          <option key={value} value={value}>
            {roleName(value)}
          </option>
        ))}
      </SelectField>
      {role !== UserRole.ADMIN && (
        <InputField
          label="Stacks"
          name="stacks"
          required={isDeployer}
          value={stacks}
          onInput={(event) => setStacks(event.currentTarget.value)}
          hint={isDeployer ? STACKS_HINT : `${STACKS_HINT}. Leave empty for the whole cluster.`}
        />
      )}
      {role !== UserRole.ADMIN && unknown.length > 0 && (
        <Checkbox
          key={unknown.join()}
          required
          label={`No stack is named ${unknown.join(" or ")}. Give access in advance.`}
        />
      )}
      {isDeployer && (
        <TextField
          label="Grants"
          name="grants"
          rows={3}
          value={grants}
          onInput={(event) => setGrants(event.currentTarget.value)}
          hint="One per line. New routes and fixed ports need one, such as domain=*.example.com or port=8000-8099. constraint=node.role==worker keeps tasks and builds off managers."
        />
      )}
    </>
  );
}

interface EditAccessProps {
  /** "user:NAME" or "token:NAME". */
  name: string;
  access?: Access;
  save: (change: { access: Access; previousAccess?: Access }) => Promise<{ gitSources: string[] }>;
}

export function EditAccessDialog({ name, access, save }: EditAccessProps) {
  return (
    <FormDialog
      title={`Edit ${shortName(name)}`}
      submitLabel="Save"
      onSubmit={async (field) => {
        const { gitSources } = await save({ access: readAccess(field), previousAccess: access });
        return withRemainingSources(`Updated ${shortName(name)}`, gitSources);
      }}
    >
      <AccessFields access={access} />
      <p class="muted">
        The change applies at once and closes their open terminals. Running services are affected
        only by a changed constraint.
      </p>
      {user.value?.name === name && (
        <Notice tone="warning">
          These are your own permissions. Only an admin can raise them again.
        </Notice>
      )}
    </FormDialog>
  );
}
