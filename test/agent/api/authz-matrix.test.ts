/**
 * Calls every route with every role and scope, through the real TLS listener. The routes come from the router and from
 * Docker's API. The expectations follow the manual (security.md) and must not be derived from the route declarations.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { RouteScope } from "../../../agent/api/request/declaration.ts";
import { PROXY_ROUTES } from "../../../agent/api/request/proxy-routes.ts";
import { ALL_ROUTES } from "../../../agent/api/routes/all.ts";
import { type Access, roleName } from "../../../agent/specs/access.ts";
import {
  type AuthzCluster,
  EXEC_ID,
  FOREIGN,
  labelsOf,
  OWNERS,
  type Reply,
  stackBody,
  startAuthzCluster,
  type User,
  USERS,
} from "./authz-cluster.ts";
import { DOCKER_ROUTES } from "./docker-routes.ts";
import { serviceSpec } from "./lab.ts";

const ROLES: readonly Access[] = ["look", "run", "steer", "all"];
const DIGEST = `sha256:${"0".repeat(64)}`;

/**
 * How a route treats a stack-scoped user:
 * - `shared`: allowed, with a response that is filtered.
 * - `object`: allowed for the user's own objects; others are not found.
 * - `network`: as `object`, but networks of no stack are visible.
 * - `container`: as `object`, and a plain container is not found for any limited role.
 * - `claim`: the request names a stack, and any other than the user's is denied.
 * - `cluster`: denied.
 * - `engine`: the host's own objects, which are not found for any limited role.
 */
type Kind = "shared" | "object" | "network" | "container" | "claim" | "cluster" | "engine";
type Rule = { role: Access; kind: Kind };

/** Each entry is `METHODS PATH`, where a `{a,b}` in the path stands for its alternatives. */
const RULES: [Access, Kind, string[]][] = [
  [
    "look",
    "shared",
    [
      "GET,HEAD /_ping",
      "GET /{version,info,events,nodes,nodes/:id,services,tasks,networks,containers/json}",
      "GET /shoal/v1/{access,alerts,status,managers,metrics,openapi.json,picture,journal,journal/at/:id}",
      "GET /shoal/v1/{backups,backup-coverage,ingress}",
      "GET /shoal/v1/silences",
      "GET /shoal/v1/{use,nodes/:id/use,net/doctor,net/use,stacks,operations,images,volumes,pools}",
    ],
  ],
  [
    "look",
    "object",
    [
      "GET /{services,tasks}/:id{,/logs}",
      "GET /shoal/v1/backups/:id/snapshots",
      "GET /shoal/v1/{tasks/:id/use,why/:id,services/:id/slots,services/:id/runs,operations/:id}",
    ],
  ],
  ["look", "claim", ["GET /shoal/v1/stacks/:id/{logs,versions}"]],
  ["look", "network", ["GET /networks/:id"]],
  ["look", "container", ["GET /containers/:id/{json,logs,top,stats}"]],
  [
    "run",
    "object",
    ["POST /services/:id/update", "POST /shoal/v1/services/:id/slots/:id/{stop,start}"],
  ],
  ["run", "object", ["DELETE /shoal/v1/silences/:id"]],
  ["run", "claim", ["POST /shoal/v1/silences"]],
  [
    "steer",
    "shared",
    ["GET /{secrets,configs,distribution/:id/json,exec/:id/json}", "POST /exec/:id/{start,resize}"],
  ],
  [
    "steer",
    "object",
    [
      "DELETE /services/:id",
      "GET,DELETE /{secrets,configs}/:id",
      "POST /{secrets,configs}/:id/update",
      "POST,DELETE /shoal/v1/services/:id/slots/:id",
      "POST /shoal/v1/services/:id/{run,renew}",
      "POST /shoal/v1/operations/:id/cancel",
      "POST /shoal/v1/backups/:id{,/restore,/check,/verify,/dump}",
      "DELETE /shoal/v1/{volumes/:id,images}",
      "POST /shoal/v1/volumes/:id/accept",
      "POST /shoal/v1/{volumes/:id,services/:id/slots/:id}/move",
      "POST /shoal/v1/services/:id/slots/:id/failover",
    ],
  ],
  ["steer", "network", ["DELETE /networks/:id"]],
  [
    "steer",
    "container",
    [
      "GET,HEAD,PUT /containers/:id/archive",
      "GET /containers/:id/changes",
      "POST /containers/:id/{attach,exec,resize,wait}",
      "POST /shoal/v1/forward/:id/:id",
    ],
  ],
  [
    "steer",
    "claim",
    [
      "POST /{services,networks,secrets,configs}/create",
      "POST /shoal/v1/images",
      "PUT /shoal/v1/images/layers/:id",
      "POST /shoal/v1/stacks/:id/builds",
      "GET,PUT,DELETE /shoal/v1/stacks/:id",
      "GET /shoal/v1/stacks/:id/revisions/:id",
      "GET /shoal/v1/stacks/:id/features",
      "POST /shoal/v1/stacks/:id/{plan,probe,promote,rollback}",
    ],
  ],
  [
    "steer",
    "cluster",
    ["POST /nodes/:id/update", "POST /shoal/v1/nodes/resume", "DELETE /nodes/:id"],
  ],
  ["steer", "cluster", ["POST /shoal/v1/nodes/:id/retire"]],
  ["steer", "shared", ["POST /shoal/v1/rebalance"]],
  ["all", "engine", ["GET /{images/:id/json,plugins/:id/json,volumes/:id}"]],
  [
    "all",
    "cluster",
    [
      "GET /swarm{,/unlockkey}",
      "GET,PUT,DELETE /shoal/v1/cluster-backup",
      "GET /shoal/v1/cluster-backup/snapshots",
      "PUT,DELETE /shoal/v1/ingress",
      "GET,POST,DELETE /shoal/v1/revocations",
      "GET,POST,DELETE /shoal/v1/ingress/certificates",
      "POST /shoal/v1/ingress/certificates/renew",
      "GET,POST,DELETE /shoal/v1/ingress/zones",
      "GET /shoal/v1/destinations",
      "PUT,DELETE /shoal/v1/destinations/:id",
      "POST /shoal/v1/destinations/:id/test",
      "POST /shoal/v1/cluster-backup/{run,check,restore-images}",
      "POST /shoal/v1/nodes/:id/pool{,/grow}",
      "GET /shoal/v1/recovery",
      "POST /shoal/v1/recovery/{prepare,start}",
      "POST /shoal/v1/import/{engine,secrets,group}",
      "POST /swarm/{init,join,leave,unlock,update}",
      "GET /shoal/v1/{backup,program,nodes/:id/program,vault}",
      "POST /shoal/v1/{restore,program/exchange,program/patches/:id,vault/rotate}",
      "POST /networks/{prune,:id/connect,:id/disconnect}",
      "POST /containers/{create,prune}",
      "POST /containers/:id/{start,stop,restart,kill,pause,unpause,rename,update}",
      "GET /containers/:id/{export,attach/ws}",
      "DELETE /{containers,images,plugins,volumes}/:id",
      "GET /images/{json,get,search,:id/get,:id/history,:id/attestations}",
      "POST /images/{create,load,prune,:id/push,:id/tag}",
      "GET /plugins{,/privileges}",
      "POST /plugins/{create,pull,:id/disable,:id/enable,:id/push,:id/set,:id/upgrade}",
      "GET /{volumes,system/df}",
      "POST /volumes/{create,prune}",
      "PUT /volumes/:id",
      "POST /{auth,build,build/prune,commit,session,grpc}",
    ],
  ],
];

function expand(pattern: string): string[] {
  const match = /\{([^}]*)\}/.exec(pattern);
  if (!match) return [pattern];
  return (match[1] ?? "").split(",").flatMap((part) => expand(pattern.replace(match[0], part)));
}

const MATRIX = new Map<string, Rule>(
  RULES.flatMap(([role, kind, patterns]) =>
    patterns
      .flatMap((pattern) => expand(pattern.replace(/^\S+/, "{$&}")))
      .map((route): [string, Rule] => [route, { role, kind }]),
  ),
);

let authz: AuthzCluster;
beforeAll(async () => {
  authz = await startAuthzCluster();
});
afterAll(() => authz.stop());

/** Returns the owners of the objects that the route is tried on. */
function ownersFor({ kind }: Rule): readonly string[] {
  if (kind === "container") return [...OWNERS, "bystander"];
  if (kind === "claim") return ["shop", "shop_eu", "bank"];
  return kind === "object" || kind === "network" ? OWNERS : ["shop"];
}

function expectedFor(
  user: User,
  route: string,
  { role, kind }: Rule,
  owner: string,
): "allowed" | 403 | 404 {
  if (user.role === "all") return "allowed";
  if (kind === "engine") return 404;
  if (ROLES.indexOf(user.role) < ROLES.indexOf(role)) return 403;
  if (owner === "bystander") return 404;
  if (!user.isScoped) return "allowed";
  if (kind === "cluster") return 403;
  if (owner === "shop") return "allowed";
  if (kind === "network" && owner === "loner") return route.startsWith("GET") ? "allowed" : 403;
  return kind === "claim" ? 403 : 404;
}

/** Returns the values of the route's parameters. */
function parametersOf(path: string, owner: string): string[] {
  const container = owner === "bystander" ? owner : `${owner}_web.1`;
  const byCollection: Record<string, string[]> = {
    services: [`${owner}_web`, "3"],
    why: [`${owner}_web`],
    backups: [`${owner}_web`],
    operations: [`${owner}_operation`],
    silences: [`${owner}_silence`],
    layers: [DIGEST],
    volumes: [`${owner}_old`],
    tasks: [`${owner}_task`],
    networks: [`${owner}_net`],
    secrets: [`${owner}_key`],
    configs: [`${owner}_key`],
    stacks: [owner, "1"],
    containers: [container],
    forward: [container, String(authz.taskPort)],
    exec: [EXEC_ID],
    nodes: ["node2"],
    at: ["1m"],
  };
  return byCollection[/(\w+)\/:id/.exec(path)?.[1] ?? ""] ?? ["x"];
}

/** Returns a valid request, so that a user who is allowed to make it succeeds. */
function requestFor(route: string, owner: string): { path: string; body?: unknown } {
  const { rows } = authz.cluster.ports;
  const [method = "", pattern = ""] = route.split(" ");
  const values = parametersOf(pattern, owner);
  const path = pattern.replace(/:id/g, () => values.shift() ?? "");
  const [Name, Labels] = [`${owner}_new`, labelsOf(owner)];
  const update = (object: { version: number } | undefined, body: unknown) => ({
    path: `${path}?version=${object?.version}`,
    body,
  });
  if (route === "POST /services/:id/update") {
    const service = rows.serviceByName(`${owner}_web`);
    return update(service, { ...service?.spec, Mode: { Replicated: { Replicas: 1 } } });
  }
  const key = { Name: `${owner}_key`, Labels: { ...Labels, tier: "1" } };
  if (route === "POST /secrets/:id/update") return update(rows.secretByName(key.Name), key);
  if (route === "POST /configs/:id/update") return update(rows.configByName(key.Name), key);
  if (route === "POST /nodes/:id/update")
    return update(rows.node("node2"), rows.node("node2")?.spec);
  if (route.endsWith("/accept")) return { path: `${path.replace("_old/", "_data/")}?node=alpha` };
  if (route === "DELETE /shoal/v1/volumes/:id") return { path: `${path}?node=h9&force=1` };
  if (route === "DELETE /shoal/v1/images") return { path: `${path}?name=${owner}_image` };
  if (route === "PUT /shoal/v1/images/layers/:id")
    return { path: `${path}?stack=${owner}&size=9&offset=0`, body: {} };
  if (route.endsWith("/move"))
    return { path: path.replace("_old/", "_data/"), body: { Node: "node3" } };
  if (route === "GET /networks/:id") return { path: `${path}?verbose=true` };
  if (path.endsWith("/logs")) return { path: `${path}?stdout=1` };
  const bodies: Record<string, unknown> = {
    "POST /services/create": serviceSpec({ Name, Labels }),
    "POST /networks/create": { Name, Labels, Driver: "overlay" },
    "POST /secrets/create": { Name, Labels, Data: "eA==" },
    "POST /configs/create": { Name, Labels, Data: "eA==" },
    "POST /shoal/v1/images": { Name: "web", Stack: owner, ID: DIGEST, Layers: [] },
    "PUT /shoal/v1/stacks/:id": stackBody(),
    "POST /shoal/v1/backups/:id/restore": { Slot: "1" },
    "POST /shoal/v1/backups/:id/verify": { Slot: "1" },
    "POST /shoal/v1/backups/:id/dump": { Slot: "1" },
    "POST /shoal/v1/stacks/:id/plan": stackBody(),
    "POST /shoal/v1/services/:id/slots/:id": { Node: "node2", Force: true },
    "POST /shoal/v1/nodes/:id/retire": { DryRun: true },
    "POST /shoal/v1/silences": { stack: owner, durationSeconds: 60 },
  };
  return method === "POST" || method === "PUT" ? { path, body: bodies[route] ?? {} } : { path };
}

/** Returns the ways in which the response differs from the matrix. */
async function check(user: User, route: string, rule: Rule, owner: string): Promise<string[]> {
  const expected = expectedFor(user, route, rule, owner);
  // An exec belongs to the user who created it.
  if (route.includes(" /exec/"))
    await authz.call(user.name, "POST", "/containers/shop_web.1/exec", {});
  const { path, body } = requestFor(route, owner);
  authz.effects.length = 0;
  const reply = await authz.call(user.name, route.split(" ")[0] ?? "", path, body);
  const problems =
    expected === "allowed"
      ? allowedProblems(user, rule, reply)
      : deniedProblems(user, rule, reply, expected);
  // Ignore the shared network, and names that an error merely repeats from the request.
  const shown = reply.text.replaceAll("loner_net", "");
  const text = expected === "allowed" || owner === "shop" ? shown : shown.replaceAll(owner, "");
  if (user.isScoped && FOREIGN.test(text)) problems.push("reveals another stack");
  if (user.role !== "all" && text.includes("bystander")) problems.push("reveals a plain container");
  return problems.map(
    (problem) => `${route} on ${owner}: ${problem}: ${reply.status} ${reply.text.slice(0, 300)}`,
  );
}

function allowedProblems(user: User, { role }: Rule, { status, text }: Reply): string[] {
  // A build needs a real engine. Reaching the check of its archive shows that the user was admitted.
  if (text.includes("Invalid build request")) return [];
  // Reading a dump needs one too. The kind of the snapshot is checked after the user.
  if (text.includes("has files, not a dump")) return [];
  // The matrix has no one-off command. test/agent/api/routes/deploy/one-off.test.ts renews one.
  if (text.includes("is not a one-off command")) return [];
  // The matrix has no pools. The label is checked after the user.
  if (text.includes("has no standby copies")) return [];
  // Admin-only requests are sent without a valid body, so they may fail for other reasons.
  const isAllowed = role === "all" && user.role === "all" ? status !== 403 : status < 400;
  return isAllowed ? [] : ["should be allowed"];
}

function deniedProblems(
  user: User,
  rule: Rule,
  { status, text }: Reply,
  expected: number,
): string[] {
  const problems = status === expected ? [] : [`should be ${expected}`];
  // Looking up a network reads the engine's list, and its API version when the cached one has expired.
  const reads = new Set(["GET /networks", "GET /_ping"]);
  const effects = authz.effects.filter((effect) => !reads.has(effect));
  if (effects.length > 0) problems.push(`had effects (${effects.join(", ")})`);
  const isBelow = ROLES.indexOf(user.role) < ROLES.indexOf(rule.role) && expected === 403;
  const advice = /--role (\w+)/.exec(text)?.[1];
  if (text !== "" && advice !== (isBelow ? roleName(rule.role) : undefined))
    problems.push("recommends the wrong role");
  return problems;
}

test("the matrix has a rule for every route of the router and of Docker's API, and no others", () => {
  const routes = new Set([
    ...authz.routes.map((route) => route.replace(/:[^/]+/g, ":id")),
    ...DOCKER_ROUTES,
  ]);
  expect([...routes].filter((route) => !MATRIX.has(route))).toEqual([]);
  expect([...MATRIX.keys()].filter((route) => !routes.has(route))).toEqual([]);
});

test("each route declares the role and the scope rule that the matrix checks", () => {
  const scopes: Record<Kind, RouteScope[]> = {
    shared: ["filtered", "exec"],
    object: ["object"],
    network: ["object"],
    container: ["container"],
    claim: ["label", "stack"],
    cluster: ["cluster"],
    engine: [],
  };
  const wrong = [...ALL_ROUTES, ...Object.values(PROXY_ROUTES)].filter(
    ({ method, path, role, scope }) => {
      if (method === "ALL") return role !== "all";
      const rule = MATRIX.get(`${method} ${path.replace(/:[^/]+/g, ":id")}`);
      // Scope rules never apply to routes of the admin role.
      return rule?.role !== role || (role !== "all" && !scopes[rule.kind].includes(scope));
    },
  );
  expect(wrong.map(({ method, path }) => `${method} ${path}`)).toEqual([]);
});

const CASES = USERS.flatMap((user) => ROLES.map((role) => [user.name, role, user] as const));
test.each(CASES)("user %s on the routes of role %s", async (_name, role, user) => {
  const problems: string[] = [];
  for (const [route, rule] of MATRIX) {
    if (rule.role !== role) continue;
    for (const owner of ownersFor(rule)) problems.push(...(await check(user, route, rule, owner)));
  }
  expect(problems).toEqual([]);
});

test("filtered responses show all stacks to an unscoped user, and only their own to a scoped user", async () => {
  const paths = expand(
    "/{events?since=1,services,tasks,networks,secrets,configs,containers/json,networks/net1?verbose=1}",
  ).concat(
    expand(
      "/shoal/v1/{metrics,picture,journal,journal/at/0s,use,nodes/alpha/use,net/doctor,net/use,stacks}",
    ),
  );
  for (const path of paths) {
    expect((await authz.call("steer", "GET", path)).text, path).toContain("bank");
    const { text } = await authz.call("steer-shop", "GET", path);
    expect(text, path).toContain("shop");
    expect(text.replaceAll("loner_net", ""), path).not.toMatch(FOREIGN);
  }
});

test.each([
  "/v1.41/networks/..\\swarm",
  "/v1.41/networks/..\\containers\\bystander\\json",
  "/v1.41/containers/bystander%2F..%2F/json",
  "/v1.41/containers/%2F/json",
])("a limited user cannot reach another route through %s", async (path) => {
  for (const { name } of USERS.filter(({ role }) => role !== "all")) {
    const { status, text } = await authz.call(name, "GET", path);
    expect([name, status, text]).toEqual([
      name,
      400,
      expect.stringContaining("Invalid request path"),
    ]);
  }
});
