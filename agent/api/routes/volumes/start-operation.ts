/** Starts the operation of a backup, restore or check. */
import { refusal } from "../../../../core/errors.ts";
import { lockHolder } from "../../../../core/objects/operation.ts";
import type { Draft } from "../../../../core/store/action.ts";
import { refuseInRehearsal } from "../../../features/volumes/backups/steps.ts";
import { currentCaller } from "../../request/caller.ts";
import { type ApiContext, propose } from "../common/context.ts";

/** Creates the operation, unless one of the same kind is running for the same service. Returns its ID. */
export async function startOperation(
  context: ApiContext,
  operation: Draft<"operation">,
): Promise<string> {
  // An operation that failed for this reason would raise an alert.
  await context.deps.read((view) => refuseInRehearsal(view, operation.details.kind));
  const running = await context.deps.read((view) => lockHolder(view.operations(), operation.locks));
  if (running) {
    throw refusal(
      `an operation to ${running.title} is already running: follow it with "shoal operation wait ${running.id}"`,
    );
  }
  const by = currentCaller()?.name;
  const object = { ...operation, ...(by === undefined ? {} : { by }) };
  await propose(context, [{ type: "create", table: "operation", object }]);
  return object.id;
}
