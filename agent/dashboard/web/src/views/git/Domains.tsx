// The domains that a Git source adds to its project.

import { PlusIcon, Trash2Icon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import type { GitDomain, GitSource } from "@/generated";
import { parseHost } from "@/model/git";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField } from "@/ui/fields";
import { type Column, Table } from "@/ui/Table";
import { SYNC_EFFECT } from "./StoredValues";
import { useTrust } from "./trust";

/** Reads the values of `DomainFields`, as a list with at most one domain. */
export function readDomains(field: (name: string) => string) {
  if (!field("domain").trim()) return [];
  const host = parseHost(field("domain"));
  return [{ host, port: Number(field("port")), service: field("service").trim() }];
}

export function DomainFields({ required }: { required?: boolean }) {
  const [host, setHost] = useState("");
  const [port, setPort] = useState("");
  return (
    <div class="git-fields">
      <InputField
        label="Domain"
        name="domain"
        required={required || Boolean(port)}
        placeholder="shop.example.com"
        hint="Served over HTTPS. With a domain, the repository needs only a Dockerfile."
        onInput={(event) => setHost(event.currentTarget.value.trim())}
      />
      <InputField
        label="Container port"
        name="port"
        type="number"
        min={1}
        max={65535}
        required={Boolean(host)}
        hint="The port on which the application speaks HTTP."
        onInput={(event) => setPort(event.currentTarget.value)}
      />
      {host && (
        <InputField
          label="Service"
          name="service"
          hint="Only if the compose file does not show which service has this port."
        />
      )}
    </div>
  );
}

export function Domains({ source: { stack, domains } }: { source: GitSource }) {
  const columns: Column<GitDomain>[] = [
    { title: "Domain", cell: siteLink },
    { title: "Container port", cell: ({ port }) => port },
    { title: "Service", cell: ({ service }) => service || "Automatic" },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ host }) => (
        <DialogButton
          variant="quiet"
          icon={Trash2Icon}
          dialog={<DeleteDialog stack={stack} host={host} />}
        >
          Delete
        </DialogButton>
      ),
    },
  ];
  const actions = (
    <DialogButton icon={PlusIcon} dialog={<DomainDialog stack={stack} />}>
      Set domain
    </DialogButton>
  );
  const empty = <p class="card-body muted">Add a domain here that the compose files lack.</p>;
  return (
    <Card title="Stored domains" actions={actions}>
      <Table rows={domains} columns={columns} rowKey={({ host }) => host} empty={empty} />
    </Card>
  );
}

function siteLink({ host }: GitDomain) {
  if (host.startsWith("*")) return host;
  return (
    <a href={`https://${host}`} target="_blank" rel="noreferrer">
      {host}
    </a>
  );
}

function DomainDialog({ stack }: { stack: string }) {
  const { trustEdits, onError, question } = useTrust(stack);
  const save: SubmitHandler = async (field) => {
    const setDomains = readDomains(field);
    await api.gitSources.setGitSource({ stack, setDomains, trustEdits }).catch(onError);
    return "Saved the domain";
  };
  return (
    <FormDialog title="Set a domain" submitLabel="Save" onSubmit={save}>
      <DomainFields required />
      <p>{SYNC_EFFECT}</p>
      {question}
    </FormDialog>
  );
}

function DeleteDialog({ stack, host }: { stack: string; host: string }) {
  const remove = async () => {
    await api.gitSources.setGitSource({ stack, removeDomains: [host] });
    return `Deleted ${host}`;
  };
  return (
    <FormDialog title={`Delete ${host}?`} submitLabel="Delete" destructive onSubmit={remove}>
      <p>{SYNC_EFFECT} The source keeps its grant for the domain.</p>
    </FormDialog>
  );
}
