/**
 * Checks the policy routing of VPNs and other software against the overlay networks. The agent keeps overlay traffic
 * out of their tables (net/mesh/plan/vpn-bypass.ts), except for rules with a reserved priority or ahead of a
 * reject rule.
 */
import { z } from "zod";
import { cidrsOverlap } from "../../../../core/ipv4.ts";
import type { MeshTable } from "../../../../net/endpoints/table.ts";
import { isMarked } from "../../../../core/objects/node.ts";
import type { RunCommand } from "../../../../net/mesh/backends/backend.ts";
import { parseRejectRules } from "../../../../net/mesh/kernel/observe.ts";
import { blocksOverlap } from "../../../../net/mesh/plan/family.ts";
import {
  isMeshDevice,
  MESH_DEVICE,
  returnMark,
  ROUTE_PROTOCOL,
  RULE_BYPASS_PRIORITY,
  RULE_FIRST_PRIORITY,
  RULE_RESERVED_PRIORITY_MAX,
} from "../../../../net/mesh/plan/names.ts";
import type { NetFinding } from "../../../../net/rpc/methods.ts";
import type { NodeFacts, PolicyRoutingFact } from "./facts.ts";
import { error, listNames, ok, warning } from "./report.ts";

const TABLES_MAX = 8;
const NETWORKS_MAX = 8;
/** Stands for an external client in a route lookup. No packet is sent to it. */
const CLIENT_ADDRESS = "192.0.2.1";

const rulesSchema = z.array(z.object({ priority: z.number(), table: z.string().optional() }));
const routesSchema = z.array(
  z.object({ dst: z.string(), dev: z.string().optional(), table: z.string().optional() }),
);

function parse<T>(schema: z.ZodType<T[]>, json: string): T[] {
  return schema.safeParse(JSON.parse(json)).data ?? [];
}

/** Reads the routes of other software that compete with the overlay. Returns undefined without such rules. */
export async function readPolicyRouting(
  run: RunCommand,
  table: MeshTable,
): Promise<PolicyRoutingFact | undefined> {
  const ip = async (...words: string[]) => {
    const { code, stdout } = await run(["ip", "-j", "-4", ...words]);
    return code === 0 && stdout.startsWith("[") ? stdout : "[]";
  };
  const ipRoute = async (...words: string[]) => parse(routesSchema, await ip("route", ...words));
  const listing = await ip("rule", "show");
  const rules = parse(rulesSchema, listing).flatMap(({ priority, table: name }) =>
    priority < RULE_FIRST_PRIORITY && name !== undefined && name !== "local"
      ? [{ priority, name }]
      : [],
  );
  if (rules.length === 0) return undefined;
  const fact: PolicyRoutingFact = { diverted: [], overlaps: [] };

  const peer = [...table.peers.values()].find(
    (node) => node.nodeId !== table.settings?.nodeId && isMarked(node),
  );
  const rejects = parseRejectRules(listing);
  const rejectsOf = (block: string) =>
    rejects.filter(({ to }) => to === undefined || blocksOverlap("ipv4", to, block));
  const lookups = peer
    ? [
        {
          traffic: "traffic to other nodes",
          words: [peer.meshAddress],
          barriers: rejectsOf(peer.meshAddress),
        },
        {
          traffic: "replies to clients of other nodes",
          words: [CLIENT_ADDRESS, "mark", String(returnMark(peer.index))],
          barriers: rejects.filter(({ priority }) => priority <= RULE_BYPASS_PRIORITY),
        },
      ]
    : [];
  // A reject rule can prevent the bypass for some networks only, so look up an address in each affected network.
  const routes = rejects.length > 0 ? await ipRoute("show", "proto", String(ROUTE_PROTOCOL)) : [];
  const affected = routes.filter(({ dst }) => rejectsOf(dst).length > 0);
  const networkLookups = [...table.networks.values()].flatMap(({ subnet, spec }) => {
    const address = subnet && affected.find(({ dst }) => blocksOverlap("ipv4", dst, subnet))?.dst;
    const traffic = `traffic to network ${spec.Name}`;
    return address ? [{ traffic, words: [address], barriers: rejectsOf(address) }] : [];
  });
  for (const { traffic, words, barriers } of [
    ...lookups,
    ...networkLookups.slice(0, NETWORKS_MAX),
  ]) {
    const [route] = await ipRoute("get", ...words);
    const rule = rules.find(({ name }) => name === (route?.table ?? "main"));
    if (route?.dev === undefined || isMeshDevice(route.dev) || !rule) continue;
    const barrier = barriers.findLast(({ priority }) => priority >= rule.priority - 1);
    fact.diverted.push({
      traffic,
      device: route.dev,
      table: rule.name,
      priority: rule.priority,
      ...(barrier ? { rejectPriority: barrier.priority } : {}),
    });
  }

  const names = new Set(rules.map(({ name }) => name).filter((name) => name !== "main"));
  for (const name of [...names].slice(0, TABLES_MAX)) {
    for (const { dst, dev } of await ipRoute("show", "table", name)) {
      // Default routes, and the two halves that VPNs use in their place, do not claim a particular subnet.
      if (dev === undefined || dst === "default" || dst.endsWith("/1")) continue;
      const route = dst.includes("/") ? dst : `${dst}/32`;
      const networks = [...table.networks.values()].flatMap(({ subnet, spec }) =>
        subnet !== undefined && cidrsOverlap(route, subnet) ? [`${spec.Name} (${subnet})`] : [],
      );
      if (networks.length > 0) fact.overlaps.push({ route, device: dev, table: name, networks });
    }
  }
  return fact;
}

/** Reports overlay traffic that another routing table takes, and routes that the overlay networks hide. */
export function checkPolicyRouting({ policyRouting }: NodeFacts): NetFinding[] {
  if (!policyRouting) return [];
  const findings = [
    ...policyRouting.diverted.map(({ traffic, device, table, priority, rejectPriority }) =>
      error(
        "routing",
        `table ${table}`,
        `the routing rule with priority ${priority} sends ${traffic} to ${device} instead of ${MESH_DEVICE}`,
        priority <= RULE_RESERVED_PRIORITY_MAX
          ? `give the rule a priority above ${RULE_RESERVED_PRIORITY_MAX} (see ip rule), so that the agent can put its own rules first. For wg-quick, take the interface down, wait 5 s and bring it up again`
          : rejectPriority !== undefined
            ? `the agent cannot bypass this rule without skipping the prohibit, blackhole or unreachable rule with priority ${rejectPriority} (see ip rule). Give that rule a priority below ${priority - 1}, or limit it to destinations outside the overlay networks`
            : "the agent moves its own rules ahead within 5 s; if it does not, see this node's mesh check",
      ),
    ),
    ...policyRouting.overlaps.map(({ route, device, table, networks }) =>
      warning(
        "routing",
        route,
        `the route to ${route} through ${device} (table ${table}) overlaps the overlay networks ${listNames(networks)}; this host cannot reach addresses in those subnets through ${device} while it runs a container on the network`,
        `no action is needed unless hosts behind ${device} use those subnets; if they do, recreate the networks with a --subnet outside ${route}`,
      ),
    ),
  ];
  return findings.length > 0
    ? findings
    : [ok("routing", "policy rules", "overlay traffic bypasses the tables of other software")];
}
