import type { ComposeProject } from "@/generated";
import type { Alternative } from "@/model/source/service";
import { SelectField } from "@/ui/fields";

interface Props {
  alternatives: Alternative[];
  value: ComposeProject;
  onChange: (project: ComposeProject) => void;
}

/** Asks where to change a value that other services may share. */
export function AlternativeField({ alternatives, value, onChange }: Props) {
  if (alternatives.length < 2) return null;
  return (
    <SelectField
      label="Apply the change to"
      value={alternatives.find(({ project }) => project === value)?.label}
      onChange={(event) =>
        onChange(alternatives[event.currentTarget.selectedIndex]?.project ?? value)
      }
    >
      {alternatives.map(({ label }) => (
        <option key={label}>{label}</option>
      ))}
    </SelectField>
  );
}
