/**
 * Checks the policy routing of VPNs and other software against the overlay networks. The agent keeps overlay traffic
 * out of their tables (net/mesh/plan/vpn-bypass.ts), except for rules with a reserved priority.
 */
import { z } from "zod";
import { cidrsOverlap } from "../../core/ipv4.ts";
import type { MeshTable } from "../../net/endpoints/table.ts";
import { isMarked } from "../../core/objects/node.ts";
import type { RunCommand } from "../../net/mesh/backends/backend.ts";
import {
  MESH_DEVICE,
  returnMark,
  RULE_FIRST_PRIORITY,
  RULE_RESERVED_PRIORITY_MAX,
} from "../../net/mesh/plan/names.ts";
import type { NetFinding } from "../../net/rpc/methods.ts";
import type { NodeFacts, PolicyRoutingFact } from "./facts.ts";
import { error, ok, warning } from "./report.ts";

const TABLES_MAX = 8;
const NAMES_MAX = 5;
/** Stands for an external client in a route lookup. No packet is sent to it. */
const CLIENT_ADDRESS = "192.0.2.1";

const rulesSchema = z.array(z.object({ priority: z.number(), table: z.string().optional() }));
const routesSchema = z.array(
  z.object({ dst: z.string(), dev: z.string().optional(), table: z.string().optional() }),
);

/** Reads the routes of other software that compete with the overlay. Returns undefined without such rules. */
export async function readPolicyRouting(
  run: RunCommand,
  table: MeshTable,
): Promise<PolicyRoutingFact | undefined> {
  const ip = async <T>(schema: z.ZodType<T[]>, ...words: string[]) => {
    const { code, stdout } = await run(["ip", "-j", "-4", ...words]);
    if (code !== 0 || !stdout.startsWith("[")) return [];
    return schema.safeParse(JSON.parse(stdout)).data ?? [];
  };
  const rules = (await ip(rulesSchema, "rule", "show")).flatMap(({ priority, table: name }) =>
    priority < RULE_FIRST_PRIORITY && name !== undefined && name !== "local"
      ? [{ priority, name }]
      : [],
  );
  if (rules.length === 0) return undefined;
  const fact: PolicyRoutingFact = { diverted: [], overlaps: [] };

  const peer = [...table.peers.values()].find(
    (node) => node.nodeId !== table.settings?.nodeId && isMarked(node),
  );
  const lookups = peer && {
    "traffic to other nodes": [peer.meshAddress],
    "replies to clients of other nodes": [CLIENT_ADDRESS, "mark", String(returnMark(peer.index))],
  };
  for (const [traffic, words] of Object.entries(lookups ?? {})) {
    const [route] = await ip(routesSchema, "route", "get", ...words);
    const rule = rules.find(({ name }) => name === (route?.table ?? "main"));
    if (route?.dev === undefined || route.dev === MESH_DEVICE || !rule) continue;
    fact.diverted.push({ traffic, device: route.dev, table: rule.name, priority: rule.priority });
  }

  const names = new Set(rules.map(({ name }) => name).filter((name) => name !== "main"));
  for (const name of [...names].slice(0, TABLES_MAX)) {
    for (const { dst, dev } of await ip(routesSchema, "route", "show", "table", name)) {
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
    ...policyRouting.diverted.map(({ traffic, device, table, priority }) =>
      error(
        "routing",
        `table ${table}`,
        `the routing rule with priority ${priority} sends ${traffic} to ${device} instead of ${MESH_DEVICE}`,
        priority <= RULE_RESERVED_PRIORITY_MAX
          ? `give the rule a priority above ${RULE_RESERVED_PRIORITY_MAX} (see ip rule), so that the agent can put its own rules first. For wg-quick, take the interface down, wait 5 s and bring it up again`
          : "the agent moves its own rules ahead within 5 s; if it does not, see this node's mesh check",
      ),
    ),
    ...policyRouting.overlaps.map(({ route, device, table, networks }) => {
      const more = networks.length > NAMES_MAX ? ` and ${networks.length - NAMES_MAX} more` : "";
      return warning(
        "routing",
        route,
        `the route to ${route} through ${device} (table ${table}) overlaps the overlay networks ${networks.slice(0, NAMES_MAX).join(", ")}${more}; this host cannot reach addresses in those subnets through ${device}`,
        `no action is needed unless hosts behind ${device} use those subnets; if they do, recreate the networks with a --subnet outside ${route}`,
      );
    }),
  ];
  return findings.length > 0
    ? findings
    : [ok("routing", "policy rules", "overlay traffic bypasses the tables of other software")];
}
