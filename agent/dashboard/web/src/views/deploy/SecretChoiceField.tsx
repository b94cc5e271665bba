import { SecretChoice } from "@/generated";
import { SelectField } from "@/ui/fields";

interface Props {
  /** The secrets, and the variables as `${NAME}`, that had another value in the revision to restore. */
  names: string[];
  value: SecretChoice;
  onChange: (choice: SecretChoice) => void;
}

/** Asks whether a rollback keeps the current values of secrets and stored variables. */
export function SecretChoiceField({ names, value, onChange }: Props) {
  if (names.length === 0) return null;
  return (
    <SelectField
      label={`Value of ${names.join(", ")}`}
      hint="If you have also changed a password elsewhere, its earlier value no longer works."
      value={String(value)}
      onChange={(event) => onChange(Number(event.currentTarget.value))}
    >
      <option value={SecretChoice.KEEP}>Keep the current value</option>
      <option value={SecretChoice.REPLACE}>Restore the earlier value</option>
    </SelectField>
  );
}
