/** `shoal ps`. */
import { ClusterError } from "../../../../core/errors.ts";
import { isTaskDead } from "../../../../core/objects/task.ts";
import type { StackDetails } from "../../../api/routes/deploy/stack-responses.ts";
import type { Overview } from "../../../specs/overview.ts";
import type { ApiClient } from "../../api-client.ts";
import { readIngress } from "../../ingress-api.ts";
import { print, printJson } from "../common/print.ts";
import { ago, table } from "../common/table.ts";
import { pathOf } from "../deploy/stack-api.ts";
import { findServices, inStack } from "./names.ts";
import { type ListedTask, readTasks } from "./tasks.ts";

const isWanted = ({ DesiredState, Status }: ListedTask) =>
  !isTaskDead(Status.State) || DesiredState === "running" || DesiredState === "complete";

/** The digest tells the builds of a project apart, which all have the same tag. */
const shortImage = (image: string) => image.replace(/@sha256:(\w{12})\w*$/, "@$1");

export async function listTasks(
  api: ApiClient,
  stack: string,
  refs: string[],
  flags: { all?: boolean; json?: boolean },
): Promise<void> {
  // A stack of `docker stack deploy` has no revisions, and an older agent has no routes.
  const ifPresent = (error: unknown) =>
    error instanceof ClusterError &&
    (error.details["status"] === 404 || error.code === "failed-precondition")
      ? undefined
      : Promise.reject(error);
  const [services, tasks, overview, details, ingress] = await Promise.all([
    findServices(api, stack, refs),
    readTasks(api, inStack(stack)),
    api.json("/shoal/v1/picture") as Promise<Overview>,
    (api.json(`${pathOf(stack)}?alerts=1`) as Promise<StackDetails>).catch(ifPresent),
    readIngress(api, stack).catch(ifPresent),
  ]);
  const nodes = new Map(overview.nodes.map((it) => [it.id, it]));
  const byService = Map.groupBy(tasks, ({ ServiceID }) => ServiceID);
  const Tasks = services.flatMap(({ ID: id, Spec: { Name: Service } }) =>
    (byService.get(id) ?? [])
      .filter((it) => flags.all ?? isWanted(it))
      .map(({ ID, Slot, NodeID = "", Spec, Status }) => {
        const { name: Node = "", state = "ready" } = nodes.get(NodeID) ?? {};
        // The status is the last one that the node has reported.
        const isUnknown = state !== "ready" && !isTaskDead(Status.State);
        const error = isUnknown ? `node ${Node} is ${state}` : Status.Err;
        return {
          ID,
          Name: `${Service}.${Slot ?? (Node || "?")}`,
          Service,
          Node,
          Image: Spec.ContainerSpec.Image,
          State: isUnknown ? "unknown" : Status.State,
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
  const Services = details?.Services.filter(({ Name }) => names.has(Name)) ?? [];
  const { Revision } = details ?? {};
  if (flags.json) return printJson({ Name: stack, Revision, Services, Tasks, Endpoints });
  const rows = Tasks.map((it) => [
    it.Name,
    it.Node,
    shortImage(it.Image),
    it.State,
    ago(it.Since, Date.now()),
    it.Error ?? "",
  ]);
  const notes = Services.filter(
    ({ Reason, Desired, State }) => Reason ?? (Desired === 0 && State === "running"),
  ).map(({ Name, State, Reason }) =>
    Reason ? `${Name} is ${State}: ${Reason}` : `${Name} has no replicas`,
  );
  const blocks = [
    details ? `${stack}, revision ${Revision}: ${details.State}` : "",
    table(["TASK", "NODE", "IMAGE", "STATE", "SINCE", "ERROR"], rows),
    notes.join("\n"),
    Endpoints.map(({ Address, Service }) => `${Address} -> ${Service}`).join("\n"),
  ];
  print(blocks.filter(Boolean).join("\n\n"));
}
