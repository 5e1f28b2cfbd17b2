/** A fence stops a job's task like any other, and the job then starts over, on the files that it has half written. */
import { isStandbyRunning } from "../../../core/objects/standby.ts";
import { refusal } from "../../../core/errors.ts";
import type { OperationDetails } from "../../../core/objects/operation.ts";
import type { VolumeCopy } from "../../../core/objects/volume.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { writersOf } from "../../../core/volumes/task-volumes.ts";
import type { OperationRun } from "../../manager/operation-runner.ts";

const WAIT_MINUTES = 10;

/**
 * Call before fencing the copies. Waits for the jobs that use them.
 * @throws {ClusterError} if one that must not run twice is still running.
 */
export async function awaitJobs<Details extends OperationDetails>(
  run: Pick<OperationRun<Details>, "read" | "commit" | "until">,
  copies: readonly VolumeCopy[],
): Promise<void> {
  const jobsOf = (view: ClusterView) =>
    copies
      .flatMap((copy) => writersOf(view, copy))
      .filter((task) => task.jobIteration !== undefined && shouldRun(task))
      .filter((task) => !task.isStandby || isStandbyRunning(task));
  const [first] = run.read(jobsOf);
  if (!first) return;
  await run.commit({ message: `Waiting for the job ${first.serviceName} to finish` });
  await run.until((view) => jobsOf(view).length === 0, WAIT_MINUTES * 60_000);
  const single = run.read(jobsOf).find(({ spec }) => spec.RestartPolicy?.Condition === "none");
  if (single)
    throw refusal(
      `the job ${single.serviceName} still uses the volume after ${WAIT_MINUTES} minutes, and must not run twice: try again when it has finished`,
    );
}
