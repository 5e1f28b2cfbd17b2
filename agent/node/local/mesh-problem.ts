/** Follows a failure of the mesh to configure the kernel, so that the node's description can report a lasting one. */
import type { NodeDescription } from "../../../core/objects/node.ts";
import type { MeshStatus } from "../../../net/mesh/protocol.ts";

/** Shorter than a deployment's stability period, and long enough for the mesh to have tried again. */
const PERIOD_MS = 3_000;
const TEXT_LENGTH_MAX = 500;

export function watchMeshProblem(
  readStatus: () => Promise<MeshStatus | undefined>,
  onChange: () => void,
) {
  let problem: NodeDescription["meshProblem"];
  let timer: Timer | undefined;
  let isStopped = false;
  const check = async () => {
    const status = await readStatus().catch(() => undefined);
    timer = undefined;
    // Each change is a Raft entry, so the first text stays although the later errors may differ.
    const text = status?.hasConflicts ? undefined : status?.lastError?.slice(0, TEXT_LENGTH_MAX);
    const found = text === undefined ? undefined : { text, isStalled: status?.isStalled === true };
    if (!status || found) failed();
    if (isStopped || !status || found?.isStalled === problem?.isStalled) return;
    problem = found;
    onChange();
  };
  const failed = () => {
    if (!isStopped) timer ??= setTimeout(() => void check(), PERIOD_MS).unref();
  };
  const stop = () => {
    isStopped = true;
    clearTimeout(timer);
  };
  return { failed, stop, describe: () => (problem === undefined ? {} : { meshProblem: problem }) };
}
