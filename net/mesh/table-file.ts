/** Keeps the last table on disk, a moment after each change: the mesh and the DNS thread begin with it. */
import { type MeshTable, saveTable } from "../endpoints/table.ts";

const SAVE_DELAY_MS = 1_000;

export type TableFile = {
  /** The table has changed. */
  changed(): void;
  /** What has changed is not to be saved; resolves when no save is under way. */
  discard(): Promise<void>;
  /** Saves what has changed. */
  close(): Promise<void>;
};

/** `ready` is awaited before each save; `fail` hears why one failed. */
export function keepTableFile(
  dir: string,
  table: MeshTable,
  ready: () => Promise<void> | undefined,
  fail: (error: unknown) => void,
): TableFile {
  let timer: Timer | undefined;
  let saving = Promise.resolve();
  const drop = () => {
    clearTimeout(timer);
    timer = undefined;
  };
  /** One save at a time: they write the same draft. */
  const save = () => {
    drop();
    saving = saving.then(async () => {
      try {
        await ready();
        await saveTable(dir, table);
      } catch (error) {
        fail(error);
      }
    });
    return saving;
  };
  return {
    changed: () => {
      timer ??= setTimeout(() => {
        // While one is being written the next one waits, and covers what comes meanwhile.
        void saving.then(() => (timer === undefined ? undefined : save()));
      }, SAVE_DELAY_MS);
    },
    discard: () => {
      drop();
      return saving;
    },
    close: () => (timer === undefined ? saving : save()),
  };
}
