import { PlayIcon, RotateCwIcon, SquareIcon } from "lucide-preact";
import { api } from "@/api/client";
import { RunState } from "@/generated";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { useShutdownPlan } from "./shutdown";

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
export function RunStateButton(props: Props) {
  const { label, icon } = ACTIONS[props.state];
  return (
    <DialogButton icon={icon} dialog={<RunStateDialog {...props} />}>
      {label}
    </DialogButton>
  );
}

function RunStateDialog({ kind, name, state }: Props) {
  const { label, progress, effect } = ACTIONS[state];
  const stopped = state === RunState.STOPPED ? [name] : [];
  const consequences = useShutdownPlan(
    kind === "stack" ? { stacks: stopped } : { services: stopped },
  );
  const submit: SubmitHandler = async (_, consent) => {
    const { warnings } = await (kind === "stack"
      ? api.control.setStackRunState({ stack: name, state }, consent)
      : api.control.setServiceRunState({ services: [name], state }, consent));
    return [`${progress} ${name}`, ...warnings].join("\n");
  };
  return (
    <FormDialog
      title={`${label} ${name}?`}
      submitLabel={label}
      destructive={state !== RunState.STARTED}
      consequences={consequences}
      onSubmit={submit}
    >
      <p>{effect}</p>
    </FormDialog>
  );
}
