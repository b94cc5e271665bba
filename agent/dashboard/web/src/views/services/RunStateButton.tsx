import { PlayIcon, RotateCwIcon, SquareIcon } from "lucide-preact";
import { api } from "@/api/client";
import { RunState } from "@/generated";
import { DialogButton, FormDialog } from "@/ui/Dialog";

const ACTIONS = {
  [RunState.STARTED]: {
    label: "Start",
    progress: "Starting",
    icon: PlayIcon,
    effect: "Dependencies start first. Completed jobs do not run again.",
  },
  [RunState.STOPPED]: {
    label: "Stop",
    progress: "Stopping",
    icon: SquareIcon,
    effect:
      "It is unavailable until you start or deploy it. Replica counts, data and logs are kept.",
  },
  [RunState.RESTARTING]: {
    label: "Restart",
    progress: "Restarting",
    icon: RotateCwIcon,
    effect: "All services stop, then start in dependency order. They are unavailable in between.",
  },
};

interface Props {
  kind: "stack" | "service";
  name: string;
  state: RunState;
}

/** Stops, starts or restarts a stack or service after a confirmation. */
export function RunStateButton({ kind, name, state }: Props) {
  const { label, progress, icon, effect } = ACTIONS[state];
  const submit = async () => {
    const { warnings } = await (kind === "stack"
      ? api.control.setStackRunState({ stack: name, state })
      : api.control.setServiceRunState({ services: [name], state }));
    return [`${progress} ${name}`, ...warnings].join("\n");
  };
  const dialog = (
    <FormDialog
      title={`${label} ${name}?`}
      submitLabel={label}
      destructive={state !== RunState.STARTED}
      onSubmit={submit}
    >
      <p>{effect}</p>
    </FormDialog>
  );
  return (
    <DialogButton icon={icon} dialog={dialog}>
      {label}
    </DialogButton>
  );
}
