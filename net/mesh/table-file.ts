/**
 * Saves the endpoint table to disk shortly after each change. After a restart, overlay networking and the DNS server
 * start from this file.
 */
import { type MeshTable, saveTable } from "../endpoints/table.ts";

const SAVE_DELAY_MS = 1_000;

export type TableFile = {
  /** Schedules a save. */
  changed(): void;
  /** Cancels the scheduled save and waits for any save in progress. */
  discard(): Promise<void>;
  /** Saves pending changes immediately. */
  close(): Promise<void>;
};

/** Creates the saver. `ready` is awaited before each save, and `fail` receives save errors. */
export function createTableSaver(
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
  /** Saves are serialized because they write the same temporary file. */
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
        // Wait for any save in progress to finish first. The next save then includes all changes made in the meantime.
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
