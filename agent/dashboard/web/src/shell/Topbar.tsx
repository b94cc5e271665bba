import { LogOutIcon, MenuIcon, MoonIcon, SunIcon, XIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { logOut } from "@/api/session";
import { AlertCondition, UserRole } from "@/generated";
import { sentenceCase } from "@/model/format";
import { theme, toggleTheme } from "@/state/page";
import { isEnrolled, shortName, user } from "@/state/user";
import { connection } from "@/state/watch";
import { Badge } from "@/ui/Badge";
import { IconButton } from "@/ui/Button";
import { FormDialog, openDialog } from "@/ui/Dialog";
import { Notice } from "@/ui/states";
import { SearchButton } from "./Search";

const STATUS_INTERVAL_MS = 5000;

export function Topbar({
  menuOpen,
  onToggleMenu,
}: {
  menuOpen: boolean;
  onToggleMenu: () => void;
}) {
  const { loaded, lost } = connection.value;
  const dark = theme.value === "dark";
  return (
    <header class="topbar">
      <div class="row">
        <span class="menu-button">
          <IconButton
            label="Menu"
            icon={menuOpen ? XIcon : MenuIcon}
            aria-expanded={menuOpen}
            onClick={onToggleMenu}
          />
        </span>
        <SearchButton />
        {loaded && !lost ? (
          <Badge tone="good" label="Live" />
        ) : (
          <Badge tone="warning" label="Connecting" />
        )}
        {user.value?.access && (
          <span class="identity">
            {shortName(user.value.name)}{" "}
            <span class="muted">· {sentenceCase(UserRole[user.value.access.role])}</span>
          </span>
        )}
        <IconButton
          label={dark ? "Use the light theme" : "Use the dark theme"}
          icon={dark ? SunIcon : MoonIcon}
          onClick={toggleTheme}
        />
        <IconButton
          label="Log out"
          icon={LogOutIcon}
          onClick={() => (isEnrolled() ? openDialog(<LogOutDialog />) : logOut())}
        />
      </div>
      {lost && <ConnectionNotice loaded={loaded} {...lost} />}
    </header>
  );
}

function LogOutDialog() {
  return (
    <FormDialog
      title="Log out?"
      submitLabel="Log out"
      destructive
      onSubmit={() => logOut().then(() => "Logged out")}
    >
      <p>
        To log in on this device again, you need a new link from an admin or from another of your
        devices.
      </p>
    </FormDialog>
  );
}

function ConnectionNotice({
  loaded,
  reason,
  lastContact,
}: {
  loaded: boolean;
  reason: string;
  lastContact: Date;
}) {
  // A manager without quorum cannot serve a watch, but it still reports its status.
  const { data, error } = useQuery((options) => api.alerts.getClusterStatus({}, options), [], {
    intervalMs: STATUS_INTERVAL_MS,
  });
  const quorum =
    !error && data?.alerts.find(({ condition }) => condition === AlertCondition.QUORUM_LOST);
  const title = loaded
    ? `This data is stale. It was last updated at ${lastContact.toLocaleTimeString()}.`
    : "Cannot reach the cluster";
  return (
    <Notice tone="warning" title={title}>
      {quorum ? `${quorum.summary}\n${quorum.nextStep}` : `Reconnecting: ${reason}`}
    </Notice>
  );
}
