/** Formats the plan of `shoal cluster create` and `shoal node add`. */
import { shortId } from "../../../../core/objects/backup.ts";
import { plural, roughDuration } from "../../../../core/text.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import type { NodePlan, Plan } from "../../provision/plan.ts";
import type { RecoveryPlan } from "../../provision/recovery-plan.ts";
import type { Problem } from "../../provision/remote.ts";
import { table } from "../common/table.ts";

const ACTIONS = { init: "create the cluster", join: "join", promote: "promote", none: undefined };

function changesOf({ binary, facts, action }: NodePlan): string {
  const replaced = facts.installed ? ` over ${facts.installed.version}` : "";
  const changes = [binary && `install ${binary.version}${replaced}`, ACTIONS[action]];
  return changes.filter((change) => change !== undefined).join(", ") || "none";
}

export function planText({ request, nodes, context, notes, cluster, recovery }: Plan): string {
  const rows = nodes.map((node) => [
    node.name,
    node.facts.hostname,
    node.address ?? "",
    node.facts.architecture ?? "",
    node.role,
    changesOf(node),
  ]);
  const sources = new Set(nodes.flatMap(({ binary }) => binary?.source ?? []));
  const lines = [table(["HOST", "HOSTNAME", "ADDRESS", "ARCH", "ROLE", "CHANGES"], rows), ""];
  for (const source of sources) lines.push(`Binary: ${source}`);
  if (context) {
    const { name, address, newMembers } = context;
    lines.push(`Docker context: ${name} (${address})`);
    for (const host of newMembers)
      lines.push(
        `  The context needs user ${host.user} in the group docker on ${host.facts.hostname}, which equals root access`,
      );
  }
  if (request.type === "create" && request.enablesIngress)
    lines.push(`Ingress: ${cluster?.ingress ? "keep enabled" : "enable"}`);
  if (!cluster && !recovery)
    lines.push("Image cleanup: remove unused images that can be pulled or loaded again");
  for (const [message, hosts] of byMessage(notes))
    lines.push(`Note${hosts && ` (${hosts})`}: ${message}`);
  if (recovery) lines.push("", ...recoveryLines(recovery));
  return lines.join("\n").trimEnd();
}

const ageOf = (atMs: number) => `${roughDuration(Math.max(0, Date.now() - atMs))} old`;

function recoveryLines(plan: RecoveryPlan): string[] {
  const { state, serviceCount, imageCount, nodes, slots, warnings } = plan;
  const labelsText = (labels: object) =>
    plainLine(
      Object.entries(labels)
        .map((it) => it.join("="))
        .join(", "),
    );
  const nodeRows = nodes.map((it) => [it.former, it.hostname, labelsText(it.labels)]);
  const slotRows = slots.map((it) => [
    `${it.serviceName}.${it.key}`,
    `${shortId(it.snapshotId)} (${it.isDump ? "dump" : "files"})`,
    ageOf(it.snapshotAtMs),
    it.hostname,
    it.volumes.join(", "),
  ]);
  return [
    `Cluster state: snapshot ${state.snapshotId}, ${ageOf(state.atMs)}, with ${plural(serviceCount, "service")} and ${plural(imageCount, "stored image")}`,
    `\n${table(["FORMER NODE", "NEW NODE", "LABELS"], nodeRows)}\n`,
    ...(slots.length > 0
      ? [`${table(["SLOT", "SNAPSHOT", "AGE", "NODE", "VOLUMES"], slotRows)}\n`]
      : []),
    ...warnings.map((it) => `Warning: ${it}`),
  ];
}

function recoveryJson({ state, nodes, slots, warnings }: RecoveryPlan): object {
  const timeOf = (atMs: number) => new Date(atMs).toISOString();
  return {
    ClusterID: state.clusterId,
    SnapshotID: state.snapshotId,
    Time: timeOf(state.atMs),
    Nodes: nodes.map((it) => ({ Former: it.former, Hostname: it.hostname, Labels: it.labels })),
    Slots: slots.map((it) => ({
      Service: it.serviceName,
      Slot: it.key,
      SnapshotID: it.snapshotId,
      Time: timeOf(it.snapshotAtMs),
      Node: it.hostname,
      Volumes: it.volumes,
    })),
    Warnings: warnings,
  };
}

/** Lists each message once, with the hosts that it applies to. */
export function problemsText({ problems, request }: Plan): string {
  const order = request.hosts.map(({ name }) => name);
  const sorted = problems.toSorted(
    (a, b) => order.indexOf(a.host ?? "") - order.indexOf(b.host ?? ""),
  );
  return byMessage(sorted)
    .map(([message, hosts]) => `- ${hosts && `${hosts}: `}${message.replaceAll("\n", "\n    ")}`)
    .join("\n");
}

function byMessage(problems: readonly Problem[]): [message: string, hosts: string][] {
  return [...Map.groupBy(problems, ({ message }) => message)].map(([message, group]) => [
    message,
    group.flatMap(({ host }) => host ?? []).join(", "),
  ]);
}

export function planJson({
  request,
  cluster,
  version,
  nodes,
  context,
  problems,
  notes,
  recovery,
}: Plan): object {
  const render = ({ host, message }: Problem) => ({ Host: host ?? null, Message: message });
  return {
    ClusterID: cluster?.swarm.ID ?? null,
    Version: version,
    Nodes: nodes.map(({ name, facts, address, role, binary, action }) => ({
      Host: name,
      Hostname: facts.hostname,
      Address: address ?? null,
      Architecture: facts.architecture ?? null,
      Role: role,
      InstalledVersion: facts.installed?.version ?? null,
      InstallFrom: binary?.source ?? null,
      Action: action,
    })),
    Context: context
      ? {
          Name: context.name,
          Host: context.address,
          AddsUserToDockerGroup: context.newMembers.length > 0,
        }
      : null,
    EnablesIngress: request.type === "create" && request.enablesIngress,
    ...(recovery && { Recovery: recoveryJson(recovery) }),
    Problems: problems.map(render),
    Notes: notes.map(render),
  };
}
