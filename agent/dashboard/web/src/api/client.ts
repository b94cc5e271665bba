// Clients for unary calls, over gRPC-Web. For streaming calls, see stream.ts.

import type { Interceptor } from "@connectrpc/connect";
import { createClient } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";
import {
  Alerts,
  BackupPolicies,
  BackupRuns,
  Builds,
  Configs,
  Containers,
  Control,
  GitSources,
  Images,
  Ingress,
  Projects,
  Secrets,
  Stacks,
  Stats,
  Templates,
  Tokens,
  Users,
  Volumes,
} from "@/generated";
import { explainNetworkError } from "./errors";
import { CALLED_METHODS } from "./reload";
import { checkSession, sessionKey } from "./session";
import { takingTurns } from "./turns";

const CALL_TIMEOUT_MS = 120_000;
const READ_METHODS = /^(Get|List|Inspect|Plan|Validate|WhoAmI)/;

const authenticate: Interceptor = (next) => async (request) => {
  const key = sessionKey.peek();
  request.header.set("shoal-session-key", key ?? "");
  try {
    return await next(request);
  } catch (error) {
    checkSession(key, error);
    throw error;
  }
};

const explainFailure: Interceptor = (next) => (request) =>
  next(request).catch((error) => {
    throw explainNetworkError(error, !READ_METHODS.test(request.method.name));
  });

const recordMethod: Interceptor = (next) => (request) => {
  request.contextValues.get(CALLED_METHODS)?.add(request.method.name);
  return next(request);
};

const transport = takingTurns(
  createGrpcWebTransport({
    baseUrl: "/api",
    interceptors: [recordMethod, authenticate, explainFailure],
    defaultTimeoutMs: CALL_TIMEOUT_MS,
  }),
);

export const api = {
  alerts: createClient(Alerts, transport),
  builds: createClient(Builds, transport),
  backupPolicies: createClient(BackupPolicies, transport),
  backupRuns: createClient(BackupRuns, transport),
  configs: createClient(Configs, transport),
  containers: createClient(Containers, transport),
  control: createClient(Control, transport),
  gitSources: createClient(GitSources, transport),
  images: createClient(Images, transport),
  ingress: createClient(Ingress, transport),
  projects: createClient(Projects, transport),
  secrets: createClient(Secrets, transport),
  stacks: createClient(Stacks, transport),
  stats: createClient(Stats, transport),
  templates: createClient(Templates, transport),
  tokens: createClient(Tokens, transport),
  users: createClient(Users, transport),
  volumes: createClient(Volumes, transport),
};

/** Returns the call options that make a given node serve a call. */
export function onNode(node: string) {
  return { headers: { "shoal-target-node": node } };
}
