/** Receives images for the current caller: from a client's push, or from a node's engine after a build. */
import { ClusterError } from "../../../../core/errors.ts";
import {
  ownerOf,
  type PushContext,
  requireImageStore,
} from "../../../features/images/store/receive.ts";
import {
  type PushTarget,
  type SendOptions,
  type SendResult,
  sendImage,
} from "../../../features/images/store/send.ts";
import { scopeDeniedMessage } from "../../../specs/access.ts";
import { isVisibleImage } from "../../../specs/policy/image-ownership.ts";
import { currentCaller, requireStackInScope } from "../../request/caller.ts";
import type { ApiContext } from "../common/context.ts";
import { planAndPropose } from "../deploy/stack-deploy.ts";
import { RESERVE_BYTES } from "../../../features/images/store/store.ts";

/**
 * Returns the receiving side of a push to `stack`.
 * @throws {ClusterError} with code `forbidden` if the caller may not push there.
 */
export async function pushTarget(
  context: ApiContext,
  stack: string | undefined,
): Promise<PushTarget> {
  const { deps } = context;
  const caller = currentCaller();
  if (caller?.stacks && stack === undefined) {
    const reason = "you cannot push an image that all stacks share; name your stack with --stack";
    throw new ClusterError("forbidden", scopeDeniedMessage(caller, reason));
  }
  requireStackInScope(stack);
  const images = await deps.images();
  const pushContext: PushContext = {
    read: deps.read,
    propose: (build) =>
      planAndPropose(context, async () => async () => ({
        actions: await deps.read(build),
        response: undefined,
      })),
    isVisible: (image) => isVisibleImage(image, caller?.stacks),
    nowMs: deps.nowMs,
  };
  return {
    push: (request) => images.push(pushContext, request),
    upload: async (upload) => {
      if (upload.at === 0) await deps.read(requireImageStore);
      return { ...(await images.upload(ownerOf(stack), upload)), sentBytes: upload.bytes.length };
    },
  };
}

/**
 * Runs on a manager, for the current caller. `archive` returns the output of `docker save` from any engine, and may be
 * called again. Resolves once the layers are replicated. The image is removed once no service needs it.
 */
export async function importImage(
  context: ApiContext,
  options: Pick<SendOptions, "archive" | "inspected" | "pushing"> & {
    name: string;
    stack?: string;
  },
): Promise<SendResult> {
  const { name: Name, stack: Stack, ...source } = options;
  return sendImage(await pushTarget(context, Stack), {
    ...source,
    Name,
    Stack,
    Keep: false,
    reserveBytes: RESERVE_BYTES,
  });
}
