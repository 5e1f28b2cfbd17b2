/** Follows a failure of the mesh to configure the kernel, so that the node's description can report a lasting one. */
import type { NodeDescription } from "../../../core/objects/node.ts";
import type { MeshStatus } from "../../../net/mesh/protocol.ts";

/** Shorter than a deployment's stability period, and long enough for the mesh to have tried again. */
const PERIOD_MS = 3_000;
const TEXT_LENGTH_MAX = 500;

/** The parts of a problem on which the services' verdicts depend. */
const effectOf = (problem: NodeDescription["meshProblem"]) =>
  problem && [problem.isStalled, problem.deletedBridges].join();

export function watchMeshProblem(
  readStatus: () => Promise<MeshStatus | undefined>,
  onChange: () => void,
) {
  let problem: NodeDescription["meshProblem"];
  let timer: Timer | undefined;
  let isStopped = false;
  const check = async () => {
    const status = await readStatus().catch(() => undefined);
    clearTimeout(timer);
    timer = undefined;
    // Each change is a Raft entry, so the first text stays while the later errors have the same effect.
    const text = status?.hasConflicts ? undefined : status?.lastError?.slice(0, TEXT_LENGTH_MAX);
    const { isStalled = false, deletedBridges } = status ?? {};
    const found =
      text === undefined
        ? undefined
        : { text, isStalled, ...(deletedBridges && { deletedBridges }) };
    if (!status || found) failed();
    if (isStopped || !status || effectOf(found) === effectOf(problem)) return;
    problem = found;
    onChange();
  };
  const failed = (isLasting = false) => {
    if (isLasting) void check();
    else if (!isStopped) timer ??= setTimeout(() => void check(), PERIOD_MS).unref();
  };
  const stop = () => {
    isStopped = true;
    clearTimeout(timer);
  };
  return { failed, stop, describe: () => (problem === undefined ? {} : { meshProblem: problem }) };
}
