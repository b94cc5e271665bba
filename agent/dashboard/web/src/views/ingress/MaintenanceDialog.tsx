import { useState } from "preact/hooks";
import { api } from "@/api/client";
import type { RouteStatus } from "@/generated";
import { cluster } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField, TextField } from "@/ui/fields";
import { ResultDialog } from "@/ui/ResultDialog";
import { Notices } from "@/ui/states";

const DEFAULT_RETRY_SECONDS = 300;
const MAX_RETRY_SECONDS = 86_400;

/** Starts maintenance for a route's host or stack, or ends it. */
export function MaintenanceDialog({
  status: { stack, route, maintenance },
}: {
  status: RouteStatus;
}) {
  const [isHtml, setIsHtml] = useState(false);
  const entries = cluster.stacks.named(stack)?.maintenance ?? [];
  const isForStack = maintenance && !entries.some(({ host }) => host === route?.host);
  const label = maintenance ? "End maintenance" : "Start maintenance";
  const submit: SubmitHandler = async (field) => {
    const page = {
      [isHtml ? "html" : "message"]: field("text"),
      bypass: field("bypass")
        .split(/[\s,]+/)
        .filter(Boolean),
      retryAfterSeconds: Number(field("retry")),
    };
    const host = field("host");
    const { warnings } = await api.ingress.setMaintenance({
      stack,
      host,
      page: maintenance ? undefined : page,
    });
    const title = `Maintenance is ${maintenance ? "off" : "on"} for ${host || stack}`;
    if (warnings.length === 0) return title;
    return (
      <ResultDialog title={title}>
        <Notices tone="warning" messages={warnings} />
      </ResultDialog>
    );
  };
  return (
    <FormDialog title={label} submitLabel={label} destructive={!maintenance} onSubmit={submit}>
      <p>
        {maintenance
          ? "Requests reach the services again."
          : "Visitors get a maintenance page with status 503. The services keep running."}
      </p>
      <SelectField label="Applies to" name="host">
        <option value={route?.host}>{route?.host}</option>
        <option value="" selected={isForStack}>
          All domains of {stack}
        </option>
      </SelectField>
      {!maintenance && (
        <>
          <TextField
            label={isHtml ? "HTML document" : "Message"}
            name="text"
            rows={3}
            required={isHtml}
          />
          <Checkbox
            label="Replace the whole page with my own HTML"
            checked={isHtml}
            onChange={() => setIsHtml(!isHtml)}
          />
          <InputField
            label="Bypass addresses"
            name="bypass"
            hint="Client addresses or CIDR ranges that still reach the site, separated by commas."
          />
          <InputField
            label="Retry after (seconds)"
            name="retry"
            type="number"
            min={1}
            max={MAX_RETRY_SECONDS}
            defaultValue={DEFAULT_RETRY_SECONDS}
          />
        </>
      )}
    </FormDialog>
  );
}
