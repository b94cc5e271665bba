import { PlayIcon, RotateCwIcon, SquareIcon } from "lucide-preact";
import { api } from "@/api/client";
import { RunState } from "@/generated";
import { nameOf } from "@/model/objects";
import { cluster, servicesOfStack } from "@/state/cluster";
import { DialogButton, FormDialog } from "@/ui/Dialog";
import { useAuthLoss } from "@/views/ingress/authLoss";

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
  const services =
    kind === "stack" ? servicesOfStack(cluster.stacks.named(name)?.id ?? name).map(nameOf) : [name];
  const authLoss = useAuthLoss(state === RunState.STARTED ? [] : services);
  const submit = async () => {
    const { warnings } = await (kind === "stack"
      ? api.control.setStackRunState({ stack: name, state })
      : api.control.setServiceRunState({ services: [name], state }));
    return [`${progress} ${name}`, ...warnings].join("\n");
  };
  return (
    <FormDialog
      title={`${label} ${name}?`}
      submitLabel={label}
      destructive={state !== RunState.STARTED}
      disabled={authLoss.blocks}
      onSubmit={submit}
    >
      <p>{effect}</p>
      {authLoss.question}
    </FormDialog>
  );
}
