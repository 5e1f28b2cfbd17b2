/** Handles a user's decision that a volume's slots continue on one copy. */
import { refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { planAcceptance } from "../../../../core/inventory/choose-copy.ts";
import type { AcceptedVolume } from "../../../specs/volumes.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";
import { checkVolumeName } from "./volume-list.ts";
import { type CopyRequest, findCopy } from "./volume-removal.ts";

export async function acceptCopy(
  context: ApiContext,
  request: CopyRequest,
): Promise<AcceptedVolume> {
  const { deps } = context;
  checkVolumeName(request.name);
  let Slots: string[] = [];
  let Without: string[] = [];
  await proposeWithRetry(context, () =>
    deps.read((view) => {
      // A host that has joined again has the name of its former node.
      const copy = findCopy(view, request, ({ nodeId }) => {
        const node = view.node(nodeId);
        return node !== undefined && node.status.state !== "down";
      });
      const visible = scopedView(view);
      const isAllowed = (serviceName: string) => visible.serviceByName(serviceName) !== undefined;
      const options = { newId: newId(deps.random), isForced: request.isForced, isAllowed };
      const { actions, users, givenUp } = planAcceptance(view, copy, options);
      if (actions.length === 0 && users.length === 0)
        throw refusal(
          `no service uses volume ${copy.name} on ${copy.hostname}, so there is nothing to accept: see "shoal volume ls ${copy.name}"`,
        );
      Slots = users.map(({ serviceName, slot }) => (slot ? `${serviceName}.${slot}` : serviceName));
      Without = givenUp;
      // The record's version also guards a decision that changes nothing.
      const guard = {
        type: "update",
        table: "volume",
        id: copy.id,
        ifVersion: copy.version,
        set: {},
      } as const;
      return actions.length > 0 ? actions : [guard];
    }),
  );
  return Without.length > 0 ? { Slots, Without } : { Slots };
}
