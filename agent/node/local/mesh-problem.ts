/** Follows a failure of the mesh to configure the kernel, so that the node's description can report a lasting one. */
import type { NodeDescription } from "../../../core/objects/node.ts";
import type { MeshStatus } from "../../../net/mesh/protocol.ts";
import { deletedBridgesIn } from "../../specs/deleted-bridges.ts";

/** Shorter than a deployment's stability period, and long enough for the mesh to have tried again. */
const PERIOD_MS = 3_000;
const TEXT_LENGTH_MAX = 500;

/** The parts of a problem on which the services' verdicts depend. */
const effectOf = (problem: NodeDescription["meshProblem"]) =>
  problem && [problem.isStalled, ...deletedBridgesIn(problem.text).sort()].join();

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
    // Each change is a Raft entry, so the first text stays while the later errors have the same effect.
    const text = status?.hasConflicts ? undefined : status?.lastError?.slice(0, TEXT_LENGTH_MAX);
    const found = text === undefined ? undefined : { text, isStalled: status?.isStalled === true };
    if (!status || found) failed();
    if (isStopped || !status || effectOf(found) === effectOf(problem)) return;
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
