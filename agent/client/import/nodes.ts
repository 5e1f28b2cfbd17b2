/** Matches Swarm's nodes with shoal's, and plans the changes to shoal's nodes. No I/O. */
import type { NodeObject, NodeSpec } from "../../../core/objects/node.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import type { DockerNode } from "./docker-objects.ts";
import { type Host, nodeName, type Survey } from "./survey.ts";

/** Marks a Swarm node that the way back has paused for a moment, so that any later run can activate it again. */
export const PAUSED_LABEL = "shoal.import.paused";

export type Findings = { problems: string[]; warnings: string[] };

/** Returns the Swarm node's spec without the traces of an interrupted way back. */
export function ownSpec({ Spec }: DockerNode): NodeSpec {
  const { [PAUSED_LABEL]: mark, ...Labels } = Spec.Labels ?? {};
  const isOurPause = mark !== undefined && Spec.Availability === "pause";
  return { ...Spec, Labels, Availability: isOurPause ? "active" : Spec.Availability };
}

/**
 * Returns the shoal node's spec once it has Swarm's settings. Labels that were set in shoal win. The availability is
 * copied only before the first move, because a later drain would stop the tasks that have moved.
 */
export function targetSpec({ node, swarmNode }: Host, { records }: Survey): NodeSpec {
  if (!swarmNode) return node.Spec;
  const { Labels, Availability } = ownSpec(swarmNode);
  const isCopied = records.length === 0 && node.Spec.Availability === "active";
  return {
    ...node.Spec,
    Labels: { ...Labels, ...node.Spec.Labels },
    ...(isCopied ? { Availability } : {}),
  };
}

/** Describes how `targetSpec` differs from the shoal node. */
export function nodeChanges(host: Host, survey: Survey): string[] {
  const { Labels, Availability } = targetSpec(host, survey);
  const current = host.node.Spec;
  return [
    ...Object.entries(Labels)
      .filter(([key]) => !Object.hasOwn(current.Labels, key))
      .map(([key, value]) => `label ${key}=${value}`),
    ...(Availability === current.Availability ? [] : [`availability ${Availability}`]),
  ];
}

export function satisfies(constraints: readonly string[], node: DockerNode, spec: NodeSpec) {
  const attributes = {
    id: node.ID,
    spec,
    role: spec.Role,
    description: node.Description,
    status: { addr: node.Status.Addr ?? "" },
  };
  // The cast is safe, because constraints read no other fields.
  return matchesConstraints(constraints, attributes as NodeObject);
}

/** Lists the hosts on which nobody can confirm that a cluster has stopped its containers. */
export function unreachableHosts({ hosts, swarm }: Survey): string[] {
  const problems = hosts.flatMap(({ problem }) =>
    problem === undefined ? [] : `${problem}. Bring the node back, or remove it from both clusters`,
  );
  const unreadNames = new Set(hosts.filter(({ problem }) => problem).map(({ name }) => name));
  for (const node of swarm.nodes) {
    const name = nodeName(node);
    const matches = hosts.filter(({ swarmNode }) => swarmNode?.ID === node.ID);
    if (matches.length > 1) {
      problems.push(
        `several shoal nodes claim to be Swarm node ${name}: remove the copies from the shoal cluster`,
      );
    } else if (matches.length === 0 && !unreadNames.has(name)) {
      problems.push(
        `Swarm node ${name} (${node.ID}) is not a shoal node: join it to the shoal cluster, or remove it from Swarm if the host is gone`,
      );
    } else if (matches.length === 1 && node.Status.State !== "ready") {
      problems.push(`Swarm node ${name} is ${node.Status.State}: wait until it is ready`);
    }
  }
  return problems;
}

export function nodeWarnings(survey: Survey): string[] {
  return survey.hosts.flatMap((host) => {
    const { name, swarmNode } = host;
    if (host.problem !== undefined) return [];
    if (!swarmNode)
      return [`${name} is not in the Swarm, but shoal may run imported services on it`];
    const [inSwarm, inShoal] = [ownSpec(swarmNode), targetSpec(host, survey)];
    const warnings = Object.entries(inSwarm.Labels)
      .filter(([key, value]) => inShoal.Labels[key] !== value)
      .map(
        ([key, value]) =>
          `label ${key} of ${name} is "${value}" in Swarm, but stays "${inShoal.Labels[key]}" in shoal`,
      );
    if (inSwarm.Availability !== inShoal.Availability) {
      warnings.push(
        `the availability of ${name} is ${inSwarm.Availability} in Swarm, but stays ${inShoal.Availability} in shoal`,
      );
    }
    return warnings;
  });
}
