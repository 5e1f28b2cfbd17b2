/** `shoal status`. */
import { sizeText } from "../../../../core/text.ts";
import type { RaftStatus } from "../../../../core/threads/protocol.ts";
import type { LocalNode } from "../../../node/lifecycle/node-api.ts";
import type { ApiClient } from "../../api-client.ts";
import { print, printJson } from "../common/print.ts";
import { table, timeText } from "../common/table.ts";

type Problem = { message: string };
/** The fields of GET /shoal/v1/status that the summary shows. */
export type Status = {
  version: string;
  node: LocalNode;
  level?: { own: number; cluster: number | null; heldBackBy?: string[] };
  raft: { leaderId: string | null; members: RaftStatus["members"] } | null;
  raftError: Problem | null;
  engine: { version: string } | { error: Problem };
};

/** @throws {ClusterError} if the request fails. */
export async function printStatus(api: ApiClient, flags: { pretty?: boolean }): Promise<void> {
  const status = (await (await api.request("/shoal/v1/status")).json()) as Status;
  if (flags.pretty) print(renderStatus(status));
  else printJson(status);
}

export function renderStatus({ version, node, level, raft, raftError, engine }: Status): string {
  const role = node.isManager ? "manager" : "worker";
  const expiry = (atMs: number | undefined) =>
    atMs && `valid until ${timeText(new Date(atMs).toISOString())}`;
  const oldManagers = level?.heldBackBy?.join(", ");
  const fields = {
    State: node.state === "active" ? `active ${role}` : node.state,
    Error: node.error ?? raftError?.message,
    Node: node.nodeId,
    Address: node.nodeAddr,
    Cluster: node.clusterId,
    Version: version,
    "Feature level":
      level?.cluster &&
      `${level.cluster}${oldManagers ? ` (upgrade ${oldManagers} to raise it)` : ""}`,
    "Docker Engine": "error" in engine ? engine.error.message : engine.version,
    Disk: node.disk && `${node.disk.state}, ${sizeText(node.disk.freeBytes)} free`,
    Certificate: expiry(node.certificate?.notAfterMs),
    "API certificate": expiry(node.apiCertificate?.notAfterMs),
    Leader: raft && (raft.leaderId ?? "none"),
  };
  const lines = Object.entries(fields).flatMap(([name, value]) =>
    value ? [`${`${name}:`.padEnd(17)}${value}`] : [],
  );
  const managers = (raft?.members ?? []).map(({ nodeId, addr, isReachable, isLearner }) => [
    nodeId,
    addr,
    nodeId === raft?.leaderId
      ? "leader"
      : `${isReachable ? "reachable" : "unreachable"}${isLearner ? ", learner" : ""}`,
  ]);
  if (managers.length > 0) lines.push("", table(["MANAGER", "ADDRESS", "STATUS"], managers));
  return lines.join("\n");
}
