import {
  CircleAlertIcon,
  CircleCheckIcon,
  CircleMinusIcon,
  RotateCwIcon,
  TriangleAlertIcon,
  XIcon,
} from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { errorMessage, retryDelay } from "@/api/errors";
import { type Query, useAbortableEffect } from "@/api/hooks";
import { type CheckRouteResponse, RouteCheckOutcome, RouteCheckStep } from "@/generated";
import { sentenceCase } from "@/model/format";
import { Badge } from "@/ui/Badge";
import { Button, IconButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { ResultDialog } from "@/ui/ResultDialog";
import { Loaded } from "@/ui/states";
import { Message } from "@/ui/text";
import { ChangePortButton } from "@/views/source/forms";

/** A new route needs a moment for its proxies and certificate, so a failed check is repeated. */
const MAX_ATTEMPTS = 8;

const SKIPPED = { tone: "neutral", label: "skipped", Icon: CircleMinusIcon };
const OUTCOMES = {
  [RouteCheckOutcome.UNSPECIFIED]: SKIPPED,
  [RouteCheckOutcome.SKIPPED]: SKIPPED,
  [RouteCheckOutcome.OK]: { tone: "good", label: "OK", Icon: CircleCheckIcon },
  [RouteCheckOutcome.WARNING]: { tone: "warning", label: "warning", Icon: TriangleAlertIcon },
  [RouteCheckOutcome.FAILED]: { tone: "bad", label: "failed", Icon: CircleAlertIcon },
};

/** The outcomes that come first. The other results keep the order of their steps. */
const PROBLEMS = [RouteCheckOutcome.FAILED, RouteCheckOutcome.WARNING];

function problemsFirst(results: CheckRouteResponse["results"]) {
  const problems = PROBLEMS.flatMap((problem) =>
    results.filter(({ outcome }) => outcome === problem),
  );
  return [...problems, ...results.filter((result) => !problems.includes(result))];
}

function useRouteCheck(url: string, attempts: number) {
  const [query, setQuery] = useState<Query<CheckRouteResponse>>({});
  const [round, setRound] = useState(0);
  useAbortableEffect(
    async (signal) => {
      setQuery({});
      try {
        for (let attempt = 0; attempt < attempts; attempt++) {
          // Only a concrete name can be resolved.
          const data = await api.ingress.checkRoute({ url: url.replace("*", "check") }, { signal });
          setQuery({ data });
          if (!data.failedStep) return;
          await retryDelay();
        }
      } catch (error) {
        if (!signal.aborted) setQuery({ error: errorMessage(error) });
      }
    },
    [url, round],
  );
  return {
    results: <Loaded query={query}>{(checked) => <Results checked={checked} />}</Loaded>,
    hasFailed: Boolean(query.data?.failedStep),
    repeatButton: (
      <Button icon={RotateCwIcon} onClick={() => setRound(round + 1)}>
        Check again
      </Button>
    ),
  };
}

function Results({ checked: { url, results, checkedFrom } }: { checked: CheckRouteResponse }) {
  return (
    <>
      <ul class="list">
        {problemsFirst(results).map(({ step, outcome, message, nextStep, remedies }) => {
          const { tone, label, Icon } = OUTCOMES[outcome];
          const mayBeWrongPort = step === RouteCheckStep.TASKS && PROBLEMS.includes(outcome);
          return (
            <li key={`${step}/${message}`} data-tone={tone}>
              <Icon />
              <div>
                <strong>
                  {step === RouteCheckStep.DNS ? "DNS" : sentenceCase(RouteCheckStep[step])}:{" "}
                  {label}
                </strong>
                <p>
                  <Message text={message} />
                </p>
                <small>
                  <Message text={nextStep} remedies={remedies} />
                </small>
                {mayBeWrongPort && <ChangePortButton url={url} />}
              </div>
            </li>
          );
        })}
      </ul>
      <p class="footnote">
        Checked from node {checkedFrom}, which does not notice a firewall in front of the cluster.{" "}
        <a class="advice" href={url} target="_blank" rel="noreferrer">
          Open the site
        </a>{" "}
        to test that.
      </p>
    </>
  );
}

export function RouteCheckCard({ url, onClose }: { url: string; onClose: () => void }) {
  const { results, hasFailed, repeatButton } = useRouteCheck(url, MAX_ATTEMPTS);
  const actions = (
    <span class="row">
      {hasFailed && <Badge tone="bad" label="Failed" />}
      {repeatButton}
      <IconButton label="Close the check" icon={XIcon} onClick={onClose} />
    </span>
  );
  return (
    <Card title={`Check of ${url}`} actions={actions}>
      {results}
    </Card>
  );
}

export function RouteCheckDialog({ url }: { url: string }) {
  const { results, repeatButton } = useRouteCheck(url, 1);
  return (
    <ResultDialog title={`Check of ${url}`} actions={repeatButton}>
      <Card>{results}</Card>
    </ResultDialog>
  );
}
