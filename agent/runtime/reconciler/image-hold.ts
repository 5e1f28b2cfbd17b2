/** Makes starting tasks wait while the image cleanup removes an image, so that no task loses an image it has found. */
import type { Images } from "./image.ts";

export type ImageHold = { guard(images: Images): Images; hold(): void; release(): void };

export function createImageHold(): ImageHold {
  let held: PromiseWithResolvers<void> | undefined;
  return {
    guard: (images) => ({
      ensure: async (spec, onFetch) => {
        // A later hold keeps this task's image, because the task is assigned by then.
        await held?.promise;
        return images.ensure(spec, onFetch);
      },
    }),
    hold: () => {
      held ??= Promise.withResolvers();
    },
    release: () => {
      held?.resolve();
      held = undefined;
    },
  };
}
