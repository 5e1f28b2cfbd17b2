/** `shoal node retire` and `shoal rebalance`: each prints a plan, asks for confirmation and follows its operation. */
import { ClusterError } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import { retiredMessage } from "../../../../core/objects/maintenance.ts";
import { listText, nounFor, plural } from "../../../../core/text.ts";
import { plainText } from "../../../platform/host/plain-text.ts";
import type {
  RebalanceResponse,
  RetireResponse,
} from "../../../api/routes/maintenance/maintenance.ts";
import type { ApiClient } from "../../api-client.ts";
import { confirm } from "../common/confirm.ts";
import { followOperation } from "../common/operations.ts";
import { print, printJson } from "../common/print.ts";
import { table } from "../common/table.ts";

/** The maximum number of images that a plan names, and of skipped services for each reason. */
const NAMES_MAX = 5;

export type PlanFlags = { dryRun?: boolean; yes?: boolean; detach?: boolean; json?: boolean };

export async function retireNode(api: ApiClient, ref: string, flags: PlanFlags): Promise<void> {
  const send = (node: string, DryRun: boolean) =>
    post<RetireResponse>(api, `/shoal/v1/nodes/${encodeURIComponent(node)}/retire`, { DryRun });
  if (ref === "")
    throw new ClusterError("invalid-argument", "The node's name is empty: see docker node ls");
  const plan = await send(ref, true);
  if (flags.json) printJson(plan);
  else show(renderRetirement(plan), flags);
  if (plan.Problems.length > 0) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot retire ${plan.Node}:\n${bullets(plan.Problems)}`,
    );
  }
  if (!(await isConfirmed(`Retire ${plan.Node}?`, flags))) return;
  const { OperationID = "", IsLocal } = await send(plan.NodeID, false);
  await followOperation(IsLocal ? reportingOwnRemoval(api, plan.Node) : api, OperationID, flags);
}

export async function rebalance(
  api: ApiClient,
  Services: string[],
  flags: PlanFlags,
): Promise<void> {
  const send = (DryRun: boolean) =>
    post<RebalanceResponse>(api, "/shoal/v1/rebalance", { Services, DryRun });
  const plan = await send(true);
  if (flags.json) printJson(plan);
  else show(renderRebalancing(plan), flags);
  const count = plan.Moves.length;
  if (count === 0 || !(await isConfirmed(`Move ${plural(count, "task")}?`, flags))) return;
  const { OperationID } = await send(false);
  if (OperationID === undefined) show("No task has to move any more.", flags);
  else await followOperation(api, OperationID, flags);
}

async function post<Result>(api: ApiClient, path: string, body: object): Promise<Result> {
  return (await (await api.request(path, { method: "POST", body })).json()) as Result;
}

/** With --detach, standard output has only the operation's ID, so that scripts can capture it. */
function show(text: string, { detach }: PlanFlags): void {
  if (detach) process.stderr.write(`${plainText(text)}\n`);
  else print(text);
}

/** Returns false for a dry run. @throws {ClusterError} if the user declines or cannot be asked. */
async function isConfirmed(question: string, { dryRun, yes }: PlanFlags): Promise<boolean> {
  if (dryRun || yes) return !dryRun;
  await confirm(question);
  return true;
}

/**
 * Returns a client for following the retirement of the node that it is connected to. That node cannot read the
 * operation after its demotion, but it learns of its removal, which is the operation's last step.
 */
function reportingOwnRemoval(api: ApiClient, node: string): ApiClient {
  const call: ApiClient["call"] = async (path, options) => {
    const response = await api.call(path, options);
    if (response.status < 500) return response;
    const { Swarm } = (await api.json("/info")) as { Swarm?: { Error?: string } };
    if (!Swarm?.Error?.includes(PEER_ERROR_TEXTS.nodeRemoved)) return response;
    return Response.json({ State: "done", Message: retiredMessage(node) });
  };
  return { ...api, call };
}

function bullets(lines: readonly string[]): string {
  return lines.map((line) => `- ${line}`).join("\n");
}

function renderRetirement(plan: RetireResponse): string {
  const { Node, Moves, DrainedTasks, IsManager, LeftBehind, Warnings, Images = [] } = plan;
  const steps = [
    ...(Images.length > 0
      ? [
          `Copy ${plural(Images.length, "stored image")} to other nodes: ${listText(Images, NAMES_MAX)}`,
        ]
      : []),
    ...Moves.map(({ Slots, Volumes, To }) => {
      const data =
        Volumes.length === 0
          ? "no volumes"
          : `${nounFor(Volumes.length, "volume")} ${Volumes.join(", ")}`;
      return `Move ${Slots} to ${To}, with ${data}`;
    }),
    `Drain ${Node} (${plural(DrainedTasks, "task")})`,
    ...(IsManager ? [`Demote ${Node}`] : []),
    `Remove ${Node} from the cluster`,
  ];
  return [
    `Plan to retire ${Node}:\n${steps.map((step, index) => `${index + 1}. ${step}`).join("\n")}`,
    ...(LeftBehind.length > 0 ? [`Left behind on ${Node}:\n${bullets(LeftBehind)}`] : []),
    ...(Warnings.length > 0 ? [`Warnings:\n${bullets(Warnings)}`] : []),
  ].join("\n\n");
}

function renderRebalancing({ Moves, Skipped }: RebalanceResponse): string {
  const rows = Moves.map(({ Task, From, To }) => [Task, From, To]);
  const moves = rows.length === 0 ? "No task has to move." : table(["TASK", "FROM", "TO"], rows);
  const skipped = [...Map.groupBy(Skipped, ({ Reason }) => Reason)].map(([reason, services]) => {
    const names = services.map(({ Service }) => Service);
    return `${listText(names, NAMES_MAX)}: ${reason}`;
  });
  return skipped.length === 0
    ? moves
    : `${moves}\n\nServices that are not moved:\n${bullets(skipped)}`;
}
