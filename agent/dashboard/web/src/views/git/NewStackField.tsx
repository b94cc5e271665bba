import { cluster } from "@/state/cluster";
import { Checkbox, InputField } from "@/ui/fields";
import { Notice } from "@/ui/states";

interface Props {
  value: string;
  onChange: (stack: string) => void;
}

/** Asks for the stack of a new source, and for a confirmation if the source would take over a stack. */
export function NewStackField({ value, onChange }: Props) {
  return (
    <>
      <InputField
        label="Stack name"
        required
        value={value}
        onInput={(event) => onChange(event.currentTarget.value.trim())}
      />
      {cluster.gitSources.named(value) ? (
        <Notice tone="warning">{`Stack ${value} already has a Git source.`}</Notice>
      ) : (
        cluster.stacks.named(value) && (
          <Notice tone="warning" title={`Stack ${value} exists`}>
            <Checkbox required label="Replace its compose files and variables with this source" />
          </Notice>
        )
      )}
    </>
  );
}
