import { PencilIcon, PlusIcon, Trash2Icon } from "lucide-preact";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { PayloadKind, type Service } from "@/generated";
import { shortImage } from "@/model/format";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster, stackNameOf } from "@/state/cluster";
import { isJob } from "@/state/status";
import { IconButton, LinkButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton, openDialog } from "@/ui/Dialog";
import { Loaded } from "@/ui/states";
import { GitNotice } from "@/views/git/summary";
import { AddDomainDialog, ChangePortDialog, RemoveDomainDialog } from "./domainDialogs";
import { ImageDialog, VariableDialog } from "./serviceDialogs";

/** The settings of a service that a form can change. */
export function ServiceForms({ service }: { service: Service }) {
  const container = service.spec?.task?.container;
  const variables = container?.env.map((entry) => entry.replace(/=.*/s, "")) ?? [];
  const routes = service.spec?.routes ?? [];
  return (
    <>
      <GitNotice source={cluster.gitSources.named(stackNameOf(service))} />
      <div class="settings-cards">
        <Card
          title="Image"
          padded
          actions={
            <DialogButton
              variant="quiet"
              icon={PencilIcon}
              dialog={<ImageDialog service={service} />}
            >
              Change image
            </DialogButton>
          }
        >
          <p>{shortImage(container?.image)}</p>
        </Card>
        {!isJob(service) && (
          <Card
            title="Domains"
            actions={
              <DialogButton
                variant="quiet"
                icon={PlusIcon}
                dialog={<AddDomainDialog service={service} />}
              >
                Add domain
              </DialogButton>
            }
          >
            <ul class="list">
              {routes.map((route) => (
                <li key={route.host + route.path}>
                  <div>
                    {route.host + route.path}
                    <small>{route.redirect || `Port ${route.port}`}</small>
                  </div>
                  {!route.redirect && (
                    <IconButton
                      label={`Change the port of ${route.host}${route.path}`}
                      icon={PencilIcon}
                      onClick={() =>
                        openDialog(<ChangePortDialog service={service} route={route} />)
                      }
                    />
                  )}
                  <IconButton
                    label={`Remove ${route.host}${route.path}`}
                    icon={Trash2Icon}
                    onClick={() =>
                      openDialog(<RemoveDomainDialog service={service} route={route} />)
                    }
                  />
                </li>
              ))}
              {routes.length === 0 && <li class="muted">No domains</li>}
            </ul>
          </Card>
        )}
        <Card
          title="Variables"
          actions={
            <DialogButton
              variant="quiet"
              icon={PlusIcon}
              dialog={<VariableDialog service={service} />}
            >
              Add variable
            </DialogButton>
          }
        >
          <ul class="list">
            {variables.map((name) => (
              <li key={name}>
                <div>{name}</div>
                <IconButton
                  label={`Change ${name}`}
                  icon={PencilIcon}
                  onClick={() => openDialog(<VariableDialog service={service} name={name} />)}
                />
              </li>
            ))}
            {variables.length === 0 && <li class="muted">No variables</li>}
          </ul>
        </Card>
        <MountedFiles service={service} />
      </div>
    </>
  );
}

function MountedFiles({ service }: { service: Service }) {
  const stack = stackNameOf(service);
  const query = useQuery(
    async (options) => {
      const { source } = await api.stacks.getDeployState({ stack }, options);
      const mounts = (source?.mounts ?? []).filter((mount) => mount.service === nameOf(service));
      const configs = (service.spec?.task?.container?.payloads ?? []).flatMap(({ kind, name }) => {
        const path = kind === PayloadKind.CONFIG && source?.payloadFiles[`config/${name}`];
        return path ? [{ path, target: `config ${name}` }] : [];
      });
      return [...mounts, ...configs];
    },
    [service.id],
    { version: service.specVersion },
  );
  return (
    <Card
      title="Mounted files"
      actions={
        <LinkButton variant="quiet" icon={PencilIcon} href={paths.editor(stack)}>
          Open the editor
        </LinkButton>
      }
    >
      <Loaded query={query}>
        {(files) => (
          <ul class="list">
            {files.map(({ path, target }) => (
              <li key={target}>
                <div>
                  <Link href={`${paths.editor(stack)}?file=${encodeURIComponent(path)}`}>
                    {path}
                  </Link>
                  <small>{target}</small>
                </div>
              </li>
            ))}
            {files.length === 0 && <li class="muted">No project files are mounted</li>}
          </ul>
        )}
      </Loaded>
    </Card>
  );
}
