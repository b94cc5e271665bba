import { useState } from "preact/hooks";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useAction, useQuery } from "@/api/hooks";
import { NodeRole, NodeState } from "@/generated";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { Button, CopyButton } from "@/ui/Button";
import { closeDialog, Dialog } from "@/ui/Dialog";
import { SelectField } from "@/ui/fields";
import { Loaded, Notice, Notices } from "@/ui/states";
import { managerCount, QuorumNotice } from "./dialogs";

function Snippet({ text }: { text: string }) {
  return (
    <div class="snippet">
      <pre class="code-block">{text}</pre>
      <CopyButton text={text} />
    </div>
  );
}

const reveal = (element: Element | null) => element?.scrollIntoView({ block: "center" });

/** Shows what to run on a new host, and reports the nodes that join meanwhile. */
export function AddNodeDialog() {
  const [role, setRole] = useState(NodeRole.WORKER);
  const [known] = useState(() => new Set(cluster.nodes.list.map(({ id }) => id)));
  const query = useQuery((options) => api.control.getJoinToken({ role }, options), [role]);
  const rotation = useAction();
  // The question appears in this dialog, which keeps watching for new nodes meanwhile.
  const [isConfirming, setConfirming] = useState(false);
  const rotate = async () => {
    await rotation.run(() => api.control.getJoinToken({ role, rotate: true }));
    setConfirming(false);
  };
  const version = cluster.nodes.list.find(({ leader }) => leader)?.description?.agentVersion;
  const roleOption = role === NodeRole.MANAGER ? " --role manager" : "";
  const joined = cluster.nodes.list
    .filter(({ id, status }) => !known.has(id) && status?.state === NodeState.READY)
    .map(nameOf);
  return (
    <Dialog label="Add a node" variant="wide">
      <div class="dialog-body">
        <h2>Add a node</h2>
        <SelectField
          label="Role"
          value={role}
          onChange={(event) => setRole(Number(event.currentTarget.value))}
        >
          <option value={NodeRole.WORKER}>Worker</option>
          <option value={NodeRole.MANAGER}>Manager</option>
        </SelectField>
        {role === NodeRole.MANAGER && joined.length === 0 && (
          <QuorumNotice managers={managerCount() + 1} />
        )}
        <div>
          Open the cluster's ports between all nodes: by default, TCP 2377, UDP 2377 and UDP 2378.
          Then run this on a manager, which installs Shoal on the new host and joins it:
          <Snippet text={`sudo ctl node add ssh://root@HOST${roleOption}`} />
        </div>
        <p>If the manager cannot reach the host over SSH, do this on the new host instead:</p>
        <ol class="instructions">
          <li>
            Set <code>RELEASE</code> to the URL of the files of Shoal {version}, and install it:
            <Snippet
              text={`curl -fsSLO "$RELEASE/get-shoal.sh"\nsudo sh get-shoal.sh --version ${version} "$RELEASE"`}
            />
          </li>
          <li>
            Add these lines at the top of <code>/etc/shoal/agent.toml</code>:
            <Loaded query={query}>
              {({ addresses, token }) => (
                <Snippet text={`join = ${JSON.stringify(addresses)}\ntoken = "${token}"`} />
              )}
            </Loaded>
            <small>Any host with this token can join.</small>
          </li>
          <li>
            Start the agent:
            <Snippet text="sudo systemctl enable --now shoal" />
          </li>
        </ol>
        {joined.length === 0 && <Notice tone="busy">Waiting for a node to join…</Notice>}
        {joined.map((name) => (
          <Notice key={name} tone="good" title={`${name} has joined`}>
            <p>
              Next, <Link href={`${paths.node(name)}/checks`}>check its host</Link>.
            </p>
          </Notice>
        ))}
        <Notices tone="bad" messages={[rotation.error]} />
        {isConfirming && (
          <div ref={reveal}>
            <Notice tone="warning" title="Replace the join token?">
              All copies of it stop working, also in scripts that set up new hosts. The nodes that
              have joined are not affected.
            </Notice>
          </div>
        )}
        <footer>
          <Button onClick={() => setConfirming(!isConfirming)}>
            {isConfirming ? "Keep token" : "Replace token"}
          </Button>
          {isConfirming ? (
            <Button variant="danger" busy={rotation.busy} onClick={rotate}>
              Replace
            </Button>
          ) : (
            <Button variant="primary" onClick={closeDialog}>
              Done
            </Button>
          )}
        </footer>
      </div>
    </Dialog>
  );
}
