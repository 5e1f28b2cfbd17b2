/** Builds hosts and clusters as the planner sees them. */
import type { ClusterState } from "../../../../agent/client/provision/checks.ts";
import { type Facts, type Host, parseFacts } from "../../../../agent/client/provision/facts.ts";

/** Each address is `device=address`. */
export function hostOf(name: string, addresses: string[] = [], facts: Partial<Facts> = {}): Host {
  const target = { type: "ssh", host: name, path: "/run/shoal/docker.sock" } as const;
  const lines = addresses.map(
    (it) => `@address 2: ${it.replace("=", "    inet ")}/24 scope global`,
  );
  const output = [
    `@hostname ${name}`,
    "@machine x86_64",
    "@systemd yes",
    ...lines,
    "@check exit 0",
  ];
  return {
    name,
    target,
    root: target,
    user: "root",
    hasSocketAccess: true,
    facts: { ...parseFacts(output.join("\n")), ...facts },
  };
}

/** The facts of a node whose ID is its name. */
export const memberFacts = (nodeId: string, clusterId = "c1"): Partial<Facts> => ({
  hasNodeState: true,
  node: { state: "active", isManager: false, nodeId, clusterId },
});

export function clusterOf(roles: Record<string, "manager" | "worker">): ClusterState {
  return {
    version: "0.3.0",
    ingress: undefined,
    swarm: {
      ID: "c1",
      DataPathPort: 4789,
      DefaultAddrPool: ["10.0.0.0/8"],
      SubnetSize: 24,
      JoinTokens: { Worker: "", Manager: "" },
    },
    nodes: Object.entries(roles).map(([ID, Role]) => ({
      ID,
      Version: { Index: 1 },
      Spec: { Role },
      Description: { Hostname: ID },
      Status: { State: "ready" },
    })),
  };
}
