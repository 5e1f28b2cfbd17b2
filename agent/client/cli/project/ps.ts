/** `shoal ps`. */
import { versionText } from "../../../../core/objects/stack.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { ONE_OFF_SERVICE_LABEL } from "../../../../core/objects/service.ts";
import { isTaskDead } from "../../../../core/objects/task.ts";
import type { StackSummary, TaskVersions } from "../../../api/routes/deploy/stack-responses.ts";
import type { Overview, OverviewService } from "../../../specs/overview.ts";
import type { ApiClient } from "../../api-client.ts";
import { staleness } from "../../failover.ts";
import { readIngress } from "../../ingress-api.ts";
import { print, printError, printJson } from "../common/print.ts";
import { ago, table } from "../common/table.ts";
import { findServices, inStack } from "../../project/names.ts";
import { type ListedTask, readTasks } from "./tasks.ts";

const isWanted = ({ DesiredState, Status }: ListedTask) =>
  !isTaskDead(Status.State) || DesiredState === "running" || DesiredState === "complete";

/** The digest tells the builds of a project apart, which all have the same tag. */
const shortImage = (image: string) => image.replace(/@sha256:(\w{12})\w*$/, "@$1");

async function readVersions(api: ApiClient, stack: string): Promise<TaskVersions> {
  try {
    return (await api.json(
      `/shoal/v1/stacks/${encodeURIComponent(stack)}/versions`,
    )) as TaskVersions;
  } catch (error) {
    // An older agent has no such route, and a stack of `docker stack deploy` has no revisions.
    if (error instanceof ClusterError && [403, 404].includes(Number(error.details["status"])))
      return {};
    throw error;
  }
}

export async function listTasks(
  api: ApiClient,
  stack: string,
  refs: string[],
  flags: { all?: boolean; json?: boolean; quiet?: boolean; services?: boolean },
): Promise<void> {
  // An older agent has no routes.
  const ifPresent = (error: unknown) =>
    error instanceof ClusterError && error.code === "failed-precondition"
      ? undefined
      : Promise.reject(error);
  const [named, all, tasks, overview, stacks, ingress, versions] = await Promise.all([
    findServices(api, stack, refs),
    refs.length > 0 ? findServices(api, stack, []) : [],
    readTasks(api, inStack(stack)),
    api.json("/shoal/v1/picture") as Promise<Overview>,
    api.json("/shoal/v1/stacks") as Promise<StackSummary[]>,
    readIngress(api, stack).catch(ifPresent),
    readVersions(api, stack),
  ]);
  const stale = await staleness(api);
  if (stale) {
    printError(`Cannot tell which tasks are running: ${stale.message}`);
    process.exitCode = 1;
  }
  const commands = all.filter(({ Spec }) =>
    named.some(({ ID }) => Spec.Labels?.[ONE_OFF_SERVICE_LABEL] === ID),
  );
  const services = [...named, ...commands];
  const nodes = new Map(overview.nodes.map((it) => [it.id, it]));
  const byService = Map.groupBy(tasks, ({ ServiceID }) => ServiceID);
  const Tasks = services.flatMap(({ ID: id, Spec: { Name: Service, Mode } }) =>
    (byService.get(id) ?? [])
      .filter((it) => flags.all ?? isWanted(it))
      // A job's slots begin at 0, which Docker's API omits.
      .map(({ ID, Slot = Mode.ReplicatedJob && 0, NodeID = "", Spec, Status }) => {
        const { name: Node = "", state = "ready" } = nodes.get(NodeID) ?? {};
        // The status is the last one that the node has reported.
        const isUnknown = state !== "ready" && !isTaskDead(Status.State);
        const error = isUnknown ? `node ${Node} is ${state}` : Status.Err;
        return {
          ID,
          Name: `${Service}.${Slot ?? (Node || "?")}`,
          Service,
          Node,
          ...versions[ID],
          Image: Spec.ContainerSpec.Image,
          State: isUnknown || stale ? "unknown" : Status.State,
          Since: Status.Timestamp,
          ...(error !== undefined && { Error: error }),
        };
      }),
  );
  const names = new Set(services.map(({ Spec }) => Spec.Name));
  const routes = ingress?.Enabled ? ingress.Routes.filter((it) => it.IsActive) : [];
  const Endpoints = [
    ...routes.map(({ URL, Service }) => ({ Address: URL, Service })),
    ...overview.services.flatMap(({ name, ports }) =>
      ports.map((Address) => ({ Address, Service: name })),
    ),
  ].filter(({ Service }) => names.has(Service));
  const listed = overview.services.filter(({ name }) => names.has(name));
  const problemOf = ({ id, notServing, awaitedNodeId }: OverviewService) => {
    if (notServing !== "") return notServing;
    const node = overview.tasks
      .filter((it) => it.serviceId === id && it.desired === "running")
      .map((it) => nodes.get(it.nodeId ?? awaitedNodeId ?? ""))
      .find((it) => it && it.state !== "ready");
    return node ? `it waits for node ${node.name}, which is ${node.state}` : "it is starting";
  };
  const Services = listed.map((it) => ({
    Name: it.name,
    Running: it.running,
    Desired: it.wanted,
    Problem: problemOf(it),
  }));
  // A stack of `docker stack deploy` has no revisions.
  const { Revision, State: last, Source } = stacks.find(({ Name }) => Name === stack) ?? {};
  const State = last && stale ? "unknown" : last;
  if (flags.json)
    return printJson({ Name: stack, Revision, Source, State, Services, Tasks, Endpoints });
  // Scripts expect the names of the Compose file.
  const keyOf = (name: string) =>
    name.startsWith(`${stack}_`) ? name.slice(stack.length + 1) : name;
  if (flags.services)
    return print(
      listed
        .map(({ name }) => keyOf(name))
        .sort()
        .join("\n"),
    );
  if (flags.quiet) return Tasks.forEach(({ ID }) => print(ID));
  const rows = Tasks.map((it) => [
    it.Name,
    it.Node,
    it.Revision === undefined ? "-" : `r${it.Revision} ${versionText(it.Source)}`.trim(),
    shortImage(it.Image),
    it.State,
    ago(it.Since, Date.now()),
    it.Error ?? "",
  ]);
  const notes = listed.flatMap((service) => {
    const { name, running, wanted, isOnlyPaused } = service;
    const problem = problemOf(service);
    if (problem === undefined)
      return Tasks.some((it) => it.Service === name)
        ? []
        : `${name} has ${wanted === 0 ? "no tasks" : "completed"}`;
    return isOnlyPaused || (running > 0 && running < wanted)
      ? `${name} has ${running} of ${wanted} tasks running: ${problem}`
      : `${name} does not serve: ${problem}`;
  });
  const blocks = [
    State
      ? `${stack}, revision ${Revision}${Source?.Commit ? `, commit ${versionText(Source)}` : ""}: ${State}`
      : "",
    table(["TASK", "NODE", "VERSION", "IMAGE", "STATE", "SINCE", "ERROR"], rows),
    notes.join("\n"),
    Endpoints.map(({ Address, Service }) => `${Address} -> ${Service}`).join("\n"),
  ];
  print(blocks.filter(Boolean).join("\n\n"));
}
