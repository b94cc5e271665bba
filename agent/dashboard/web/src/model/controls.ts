// The controls that stand for the commands and flags of messages that come without a remedy.
// controls.test.ts compares both tables with the messages in the Rust sources and with the views.

import { gitTab, node, overview, page, service, stack, type Target, volume } from "./views";

/**
 * The control of each command, without "ctl". NAME is the object, and may be missing at the end.
 * `*` is any other argument. A command with further flags does something that the control does not.
 */
export const COMMANDS: Record<string, Target> = {
  alerts: [page("Alerts")],
  "backup check --acknowledge-loss *": [page("Alerts"), "Acknowledge"],
  "backup key": [page("Backups"), "Show key"],
  "backup ls": [page("Backups")],
  "backup policy set": [page("Backups")],
  "backup policy set *": [page("Backups")],
  "config update * *": [page("Configs"), "Edit"],
  "dashboard publish": [page("Ingress"), "Publish"],
  "dashboard publish *": [page("Ingress"), "Publish"],
  "image updates apply NAME": [service("page"), "Update image"],
  "image updates ls": [page("Images")],
  "ingress ca": [page("Ingress"), "Download internal CA"],
  "ingress ls": [page("Ingress")],
  "ingress maintenance off --stack *": [page("Ingress"), "Maintenance"],
  "login --cluster *": [page("Registries"), "Add login"],
  "node check NAME": [node("checks", "/checks")],
  "node ls": [page("Nodes")],
  "node promote NAME": [node("page"), "Promote"],
  "node rm NAME": [node("page"), "Remove"],
  "node rm --force NAME": [node("page"), "Remove"],
  "node update --label-add": [node("page"), "Edit labels"],
  "node update --label-add * NAME": [node("page"), "Edit labels"],
  "notify rm *": [page("Alerts"), "Remove"],
  "notify unsilence": [page("Alerts"), "End"],
  "oidc add-rule": [page("Team"), "Add rule"],
  "oidc show": [page("Team")],
  "operation cancel *": [overview, "Cancel"],
  "operation ls": [overview],
  "secret update * *": [page("Secrets"), "Replace"],
  "service logs NAME": [service("logs", "/logs")],
  "service ps NAME": [service("overview")],
  "service restart NAME": [service("page"), "Restart"],
  "service rollback NAME": [service("page"), "Roll back"],
  "service start NAME": [service("page"), "Start"],
  "service update --force NAME": [service("page"), "Run now"],
  "service update --image * NAME": [service("settings", "/settings"), "Change image"],
  "stack clone": [stack("page"), "Clone"],
  "stack clone --at": [stack("page"), "Clone"],
  "stack deploy": [page("Stacks"), "Deploy a stack"],
  "stack deploy --git * *": [page("Stacks"), "Deploy from Git"],
  "stack history NAME": [stack("revisions", "/revisions")],
  "stack ls": [page("Stacks")],
  "stack ps NAME": [stack("overview")],
  "stack release": [stack("page"), "Release"],
  "stack release NAME *": [stack("page"), "Release"],
  "stack restore": [page("Backups"), "Restore"],
  "stack restore *": [page("Backups"), "Restore"],
  "stack rm NAME": [stack("page"), "Remove"],
  "stack rollback NAME": [stack("page"), "Roll back"],
  "stack source approve NAME": [gitTab, "Review"],
  "stack source resume NAME": [gitTab, "Resume"],
  "stack source update NAME": [gitTab, "Settings"],
  "stack source update --fetch-limit": [gitTab, "Settings"],
  "stack source update NAME --var *": [gitTab, "Set variables"],
  "stack source update NAME --preview-var *": [gitTab, "Preview settings"],
  "stack source webhook NAME": [gitTab, "Webhook"],
  "stack start NAME": [stack("page"), "Start"],
  "stack stop NAME": [stack("page"), "Stop"],
  "stack sync NAME": [gitTab, "Sync now"],
  status: [overview],
  "token create": [page("Tokens"), "Create token"],
  "token ls": [page("Tokens")],
  "user link *": [page("Team"), "New link"],
  "user rm *": [page("Team"), "Remove"],
  "user update * --access-expires *": [page("Team"), "Expiry"],
  "volume backup NAME": [volume("page"), "Back up"],
  "volume cancel *": [overview, "Cancel"],
  "volume export NAME": [volume("page"), "Files"],
  "volume inspect NAME": [volume("page")],
  "volume ls": [page("Volumes")],
  "volume ls --all-nodes": [page("Volumes")],
  "volume move NAME": [volume("page"), "Move"],
  "volume move NAME --to *": [volume("page"), "Move"],
  "volume reset NAME": [volume("page"), "Start empty"],
  "volume restore NAME": [volume("page"), "Restore"],
  "volume restore --as": [volume("page"), "Restore"],
  "volume snapshots NAME": [volume("page")],
  "volume verify NAME": [volume("page"), "Verify"],
};

/**
 * Passages that name a flag or a command, and their replacements. `*` is one word, which `$1` repeats.
 * A flag alone is never replaced, because a message may quote the output of another program.
 */
export const PASSAGES: Record<string, string> = {
  "with --domain HOST:PORT or --override-file FILE": "with a domain or an override file",
  "use --domain SERVICE=* with one of": "set the domain again, with one of",
  "an override file (--override-file)": "an override file",
  "add one with --override-file": "add one with Edit override file",
  "with --override-file, or that env file with --secret-file":
    "with Edit override file, or that env file with Set secret file",
  "its compose files (--file)": "its compose files (see Settings)",
  "its profiles (--profile)": "its profiles (see Settings)",
  "(--secret-file PATH=FILE)": "(Set secret file)",
  "(--var NAME=VALUE or --var-file FILE)": "(Set variables)",
  "(--var-file or --secret-file)": "(Set variables or Set secret file)",
  "--git-ca for a private CA": "the private CA in Settings",
  "the kind of server, as in --forge gitea": "the kind of Git server",
  "--forge-url, because": "the API URL, because",
  "as in --preview-domain preview.example.com": "such as preview.example.com",
  "the Git source of --preview-data": "the Git source that provides the data",
  "unless an admin sets --preview-outbound": "unless an admin allows it in Preview settings",
  "--rebuild names service": "Services to rebuild has",
  "turning off --require-approval for": "turning off approval for",
  "repeat the command with --trust-edits": "confirm that you trust them",
  "repeat the command with --skip-jobs": "select Do not run jobs and migrations again",
  'run "ctl stack rollback * --skip-jobs"':
    "roll $1 back with Do not run jobs and migrations again",
  'run "ctl stack deploy" again': "deploy it again",
  "and choose a revision with --to": "and choose a revision",
  "to its standby with --to *": "to its standby on $1",
  "recipients; name them with --to": "recipients",
  "until you set --keep": "until you set Backups to keep",
  "pass that key with --recovery-key-file": "enter it as the Recovery key",
  "or use --repository and --password-secret": "or enter a repository and a password secret",
  "select an earlier time with --at": "select an earlier time",
  "to restore what it has, use --backup *": "to restore what it has, select backup $1",
  "or remove it with --force": "or select Force the removal",
  "or use --force if the host is off": "or select Force the removal if the host is off",
  "or use --force if it is permanently": "or select Force the removal if it is permanently",
  "pass --prune": "select Remove services from other compose files",
  "deploy with --overwrite-secrets": "deploy with Overwrite secrets that were rotated by hand",
  'pass "--keep-file *"': "keep $1 with Keep or overwrite",
  'pass "--overwrite-file *"': "overwrite $1 with Keep or overwrite",
  "deploy with --resolve-image always": "deploy with Also update images that have data in a volume",
  "deploy with --remove-mirrors": "accept that consequence when you deploy",
  "and deploying with --remove-mirrors": "and accepting that consequence when you deploy",
  "pass --with-registry-auth": "add a login on the Registries page",
  "deploy with --with-registry-auth": "add a login on the Registries page",
  "pass --relocate-paths": 'run "ctl stack deploy --relocate-paths"',
  "pass --keep-secrets to keep the cluster's value, or --overwrite-secrets to use the project's":
    'choose to overwrite it, or keep it with "ctl stack deploy --keep-secrets"',
  "enable one with --profile": "enable one",
  "enable it with --profile": "it needs the profile",
  "add --retry to use": "choose Retry image to use",
  "select one with --stack": "select one",
  'add --follow ""': "select None as the Stack to follow",
  'the --preview options of "ctl stack source update *"': "Preview settings on the Git tab of $1",
  ", or pass --volume-replicas * to deploy or scale, or add volume-replicas=shared|separate to --mount":
    "",
  ", or volume-replicas=shared in --mount": "",
  "or deploy with --accept bypassed-route": "or accept that consequence",
  "add --accept public-route": "accept the consequence public-route",
};

function compile(template: string, word: string): string {
  const escaped = template.replace(/[.+?()|[\]{}^$\\]/g, "\\$&");
  return escaped.replaceAll("*", word);
}

/** Flags that only give consent, for which a dialog asks by itself. */
const CONSENT = / --accept \S+/;

const COMMAND_PATTERNS = Object.entries(COMMANDS).map(([template, target]) => {
  const source = compile(template, String.raw`[^\s-]\S*`)
    .replace(/ NAME$/, "(?: NAME)?")
    .replace("NAME", String.raw`(?<name>[^\s-]\S*)`);
  return { pattern: new RegExp(`^ctl ${source}$`), target };
});

const PASSAGE_PATTERNS = Object.entries(PASSAGES).map(
  ([template, text]) => [new RegExp(compile(template, '([^\\s"]+)'), "g"), text] as const,
);

/** Returns the control that does what `command` does, and the name of its object, if any. */
export function controlOf(command: string): { target: Target; name: string } | undefined {
  const essential = command.replace(CONSENT, "");
  for (const { pattern, target } of COMMAND_PATTERNS) {
    const match = essential.match(pattern);
    if (!match) continue;

    const name = match.groups?.name ?? "";
    const isPlaceholder = /^[A-Z]+$/.test(name);
    return { target, name: isPlaceholder ? "" : name };
  }
  return undefined;
}

/** Replaces the passages of a message that name a flag for which the dashboard has a control. */
export function withoutFlags(message: string): string {
  if (!/--|"ctl /.test(message)) return message;
  return PASSAGE_PATTERNS.reduce((text, [pattern, other]) => text.replace(pattern, other), message);
}
