/**
 * Enforces user roles in the API proxy, which rejects a forbidden request before it reaches the engine or shoal's API
 * server. For allowed requests, the route handler receives the caller's identity, and write-policy.ts checks the
 * changes that the handler makes.
 *
 * Entering a container (exec, attach, cp, port forwarding) gives the user all of the container's privileges. Non-admin
 * users may therefore enter only task containers that are in their stacks and have no access to the host, and may not
 * start a privileged exec. They can read only the task containers in their stacks. Any other container is reported as
 * not found.
 */
import type { RequestHead } from "../../../net/http/framing.ts";
import { hasSecretVariables } from "../../../core/objects/secret-variables.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { createRecent } from "../../platform/host/recent.ts";
import type { ApiDeps } from "../../node/lifecycle/node-api.ts";
import { findHostPrivilege } from "../../specs/validate/host-privileges.ts";
import {
  type Access,
  type Caller,
  isAtLeast,
  isLimited,
  roleDeniedMessage,
  roleName,
} from "../../specs/access.ts";
import type { Forwarding, ProxyRejection, ProxyUpstreams } from "../proxy/upstreams.ts";
import {
  type ContainerCall,
  containerCall,
  targetOf,
  withTarget,
} from "../remote/container-calls.ts";
import { findById, findByName, type FoundContainer } from "../remote/find-container.ts";
import { scopedView } from "./stack-scope.ts";
import { routedPath, splitVersion, upstreamOf } from "../request/paths.ts";
import type { UpstreamName } from "../request/proxy-routes.ts";
import { readExecId } from "../remote/remote-containers.ts";
import type { ContainerAudit } from "../remote/audit.ts";

/** Number of recent exec instances whose creator is remembered. */
const EXECS_MAX = 10_000;

/**
 * Matches requests that inspect an image, plugin or volume of the local engine. These are denied with 404 instead of
 * 403. The reason is that `docker inspect NAME` tries each kind of object in turn, and gives up on any error other than
 * 404.
 */
const ENGINE_INSPECTION = /^\/(?:(image|plugin)s\/(.+)\/json|(volume)s\/([^/]+))$/;

type Choose = NonNullable<ProxyUpstreams["choose"]>;

/** Dependencies for locating task containers and recording audit events. */
export type EnforcerDeps = {
  node: Pick<ApiDeps, "logs" | "writeEventLog">;
  audit: ContainerAudit;
};

/**
 * Returns a function that builds the proxy configuration for one user. That configuration enforces the user's role. If
 * `deps` is omitted, only admins can access containers.
 */
export function createRoleEnforcer(
  upstreams: ProxyUpstreams,
  requiredRole: (request: RequestHead) => Promise<Access>,
  deps?: EnforcerDeps,
): (caller: Caller) => ProxyUpstreams {
  /**
   * Maps each exec ID to the user who created it. Only that user may use the exec instance, because even read-only
   * users can see exec IDs.
   */
  const execOwners = createRecent<string>(EXECS_MAX);

  /**
   * Forwards an authorized request. It addresses the container by ID, because the name that the user gave could also
   * match an unrelated local container.
   */
  const forward = async (
    found: FoundContainer | undefined,
    call: ContainerCall,
    [request, client, head, readBody]: Parameters<Choose>,
  ): Promise<ProxyRejection | Forwarding> => {
    const target = found ? targetOf({ ...call, ref: found.containerId }, request.target) : "";
    const forwardedHead = found ? withTarget(head, target) : head;
    const forwardedRequest = found ? { ...request, target } : request;
    const choice =
      (await upstreams.choose?.(forwardedRequest, client, forwardedHead, readBody)) ?? "engine";
    return typeof choice === "string" ? { upstream: choice, head: forwardedHead } : choice;
  };

  const authorizeContainerCall = async (
    caller: Caller,
    call: ContainerCall,
    args: Parameters<Choose>,
    isReadOnly: boolean,
  ): Promise<ProxyRejection | Forwarding> => {
    const [request, client, , readBody] = args;
    if (call.kind === "exec") {
      if (execOwners.get(call.ref) === JSON.stringify(caller))
        return forward(undefined, call, args);
      return { status: 404, message: `No such exec instance: ${call.ref}` };
    }
    const lookup = deps?.node.logs.readLocal((view) =>
      findAccessibleContainer(view, call, caller, isReadOnly),
    );
    if (!lookup) return noSuchContainer(call.ref);
    if ("status" in lookup) return lookup;
    const isExec = call.rest === "/exec";
    if (isExec) {
      const rejection = await rejectPrivilegedExec(caller, readBody);
      if (rejection) return rejection;
    }
    const entry = deps?.audit({ method: request.method, call, client }, lookup.found);
    if (entry) deps?.node.writeEventLog(entry);
    const route = await forward(lookup.found, call, args);
    if (!isExec || "status" in route) return route;
    return {
      ...route,
      watch: (upstream) => {
        route.watch?.(upstream);
        readExecId(upstream, (id) => execOwners.set(id, JSON.stringify(caller)));
      },
    };
  };

  return (caller) => {
    const withCaller = { ...upstreams, callerOf: () => caller };
    if (!isLimited(caller)) return withCaller;
    const choose: Choose = async (...args) => {
      const [request] = args;
      if (isAmbiguous(request.target)) return AMBIGUOUS_PATH;
      const needed = await requiredRole(request);
      if (!isAtLeast(caller.access, needed)) return rejectRoute(caller, request, needed);
      // Check HEAD like GET, because even the status code of a HEAD response reveals whether a container exists.
      const method = request.method === "HEAD" ? "GET" : request.method;
      const call = containerCall(method, request.target);
      if (call) return authorizeContainerCall(caller, call, args, needed === "look");
      return filteringUpstream(request);
    };
    return { ...withCaller, choose };
  };
}

const AMBIGUOUS_PATH: ProxyRejection = {
  status: 400,
  message: "Invalid request path: it contains a backslash or an escaped slash. Use plain slashes",
};

/**
 * Returns true if the path contains a backslash or an escaped slash (`%2F`). Servers differ in whether they treat these
 * as path separators, so the role check could authorize one route while the server runs another.
 */
function isAmbiguous(target: string): boolean {
  const [path = ""] = target.split("?");
  // Allow `%2F` in registry lookups, because image names contain slashes. This is safe because the path is a lookup
  // both before and after decoding.
  const isImageLookup = [splitVersion(target).path, routedPath(target)].every((spelling) =>
    spelling.startsWith("/distribution/"),
  );
  return path.includes("\\") || (/%2f/i.test(path) && !isImageLookup);
}

/**
 * Chooses the server for a non-admin user's request. The engine cannot filter its responses by user, so every request
 * goes to shoal's own servers.
 */
function filteringUpstream({ method, target }: RequestHead): UpstreamName {
  return upstreamOf(method, target, true) === "streams" ? "streams" : "inner";
}

function rejectRoute(
  caller: Caller,
  { method, target }: RequestHead,
  needed: Access,
): ProxyRejection {
  const path = routedPath(target);
  const match = method === "GET" ? ENGINE_INSPECTION.exec(path) : null;
  if (!match) return forbid(caller, `${method} ${path}`, needed);
  const [kind, name] = [match[1] ?? match[3], match[2] ?? match[4]];
  return {
    status: 404,
    message: `No such ${kind}: ${name}: the ${roleName(caller.access)} role cannot see a host's ${kind}s`,
  };
}

function forbid(caller: Caller, action: string, needed: Access): ProxyRejection {
  return { status: 403, message: roleDeniedMessage(caller, action, needed) };
}

function noSuchContainer(ref: string, hint?: string): ProxyRejection {
  return { status: 404, message: `No such container: ${ref}${hint ? `: ${hint}` : ""}` };
}

/** Finds the container among the tasks that the caller can see. */
function findAccessibleContainer(
  fullView: ClusterView,
  { ref, rest }: ContainerCall,
  caller: Caller,
  isReadOnly: boolean,
): { found: FoundContainer } | ProxyRejection {
  const view = scopedView(fullView, caller.stacks);
  const lookup = findByName(view, ref) ?? findById(view, ref);
  if (!lookup || "hint" in lookup) return noSuchContainer(ref, lookup?.hint);
  const task = view.task(lookup.found.taskId);
  if (!task) return noSuchContainer(ref);
  // The engine shows a container's variables in `inspect`, and in `top` and `logs` with the right options.
  const showsSecrets = rest !== "/stats" && hasSecretVariables(task.spec.ContainerSpec);
  if (showsSecrets && !isAtLeast(caller.access, "steer"))
    return forbid(caller, "inspecting a container with variables from secrets", "steer");
  const hostPrivilege =
    isReadOnly && !showsSecrets ? undefined : findHostPrivilege(fullView, task.spec);
  if (hostPrivilege === undefined) return lookup;
  return forbid(caller, `entering a container with host access (${hostPrivilege})`, "all");
}

/** Rejects `docker exec --privileged`, which amounts to root on the host. */
async function rejectPrivilegedExec(
  caller: Caller,
  readBody: () => Promise<string | undefined>,
): Promise<ProxyRejection | undefined> {
  const body = await readBody();
  if (body === undefined) {
    return {
      status: 400,
      message: "Cannot read the request: its body is too large or has no Content-Length",
    };
  }
  let execConfig: unknown;
  try {
    execConfig = JSON.parse(body);
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    return { status: 400, message: `invalid JSON: ${error.message}` };
  }
  // The engine matches field names case-insensitively, so check every spelling.
  const isPrivileged = Object.entries(execConfig ?? {}).some(
    ([name, value]) => name.toLowerCase() === "privileged" && Boolean(value),
  );
  return isPrivileged ? forbid(caller, "a privileged exec", "all") : undefined;
}
