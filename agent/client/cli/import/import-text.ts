/** Formats the output of `shoal import`. */
import { plainLine } from "../../../platform/host/plain-text.ts";
import { titleOf } from "../../import/groups.ts";
import type { GroupPlan, ImportPlan } from "../../import/plan.ts";
import type { Auths } from "../../import/translate.ts";
import { table } from "../common/table.ts";

const STATE_TEXTS: Record<GroupPlan["State"], string> = {
  swarm: "in Swarm",
  stopping: "INTERRUPTED while stopping in Swarm",
  starting: "started in shoal, but not yet confirmed as running",
  imported: "in shoal",
  returning: "INTERRUPTED while stopping in shoal",
  restoring: "INTERRUPTED while starting in Swarm",
};

export function bullets(lines: readonly string[], prefix = "- "): string[] {
  return lines.map((line) => `  ${prefix}${plainLine(line)}`);
}

/** `auths` is undefined without --with-registry-auth. */
export function renderPlan(plan: ImportPlan, auths?: Auths): string {
  const nodes = table(
    ["NODE", "SWARM ID", "SHOAL ID", "TO COPY"],
    plan.Nodes.map(({ Name, ID, SwarmID, Changes }) => [
      Name,
      SwarmID ?? "-",
      ID,
      Changes.join(", "),
    ]),
  );
  const registries = plan.Registries.filter((name) => auths?.[name] === undefined).join(", ");
  const remedy = auths
    ? 'run "docker login" first'
    : 'run "docker login" and pass --with-registry-auth';
  const credentials = `Swarm does not reveal its registry credentials. If images from ${registries} are private, ${remedy}`;
  const general = [
    ...listLine("Secrets not yet in shoal", plan.Secrets),
    ...listLine("Configs not yet in shoal", plan.Configs),
    ...bullets([...plan.Warnings, ...(registries ? [credentials] : [])], "Warning: "),
    ...bullets(plan.Problems, "Problem: "),
  ].map((line) => line.trimStart());
  return [nodes, ...plan.Groups.map(renderGroup), general.join("\n")].filter(Boolean).join("\n\n");
}

function listLine(label: string, names: readonly string[]): string[] {
  return names.length === 0 ? [] : [plainLine(`${label}: ${names.join(", ")}`)];
}

function renderGroup(group: GroupPlan): string {
  const rows = group.Services.map(({ Name, Stack, Running, Volumes, DataOn }) => [
    Name,
    Stack ?? "-",
    String(Running),
    Volumes.join(", "),
    DataOn.join(", "),
  ]);
  const services = table(["SERVICE", "STACK", "TASKS", "VOLUMES", "DATA ON"], rows).split("\n");
  const details = [
    ...listLine("These move together, because they share", group.Shared),
    ...(rows.length > 0 ? services : []),
    ...listLine("Networks", group.Networks),
  ];
  return [
    plainLine(`${titleOf(group)}: ${STATE_TEXTS[group.State]}`),
    ...bullets(group.State === "imported" ? [] : details, ""),
    ...bullets(group.Warnings, "Warning: "),
    ...bullets(group.Problems, "Problem: "),
  ].join("\n");
}

export const HOW_TO_LEAVE = `Nothing exists only in Swarm. To leave it, run this on each host, workers first:

  s=/run/docker-engine.sock; [ -S $s ] || s=/run/docker.sock; docker -H unix://$s swarm leave --force

That ends the way back. Use the whole line: a plain "docker swarm leave" may reach shoal and leave the wrong cluster.
Then add "live-restore": true to /etc/docker/daemon.json on each host, and run "systemctl reload docker".
Finally, run "shoal import finish" again to delete the saved definitions.`;
