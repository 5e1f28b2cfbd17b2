/** A bounded set of small durable records, one file each. The least recently written ones make room for new ones. */
import { mkdir, readdir, readFile, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import type { z } from "zod";
import { parseJson } from "../../../core/parse-json.ts";
import { unlessMissing } from "./mount-points.ts";
import { writeDurably } from "./volume-markers.ts";

const RECORDS_MAX = 2_000;

/** The caller makes one call at a time for each key. */
export function createRecordFiles<Value>(dir: string, schema: z.ZodType<Value>) {
  const nameOf = (key: string) => Bun.SHA256.hash(key, "hex").slice(0, 32);
  /** The records that a full disk has not taken. */
  const unsaved = new Map<string, Value>();
  const makeRoom = async () => {
    await mkdir(dir, { recursive: true, mode: 0o700 });
    const paths = (await readdir(dir)).map((name) => join(dir, name));
    if (paths.length < RECORDS_MAX) return;
    const timeOf = async (path: string) => (await stat(path).catch(unlessMissing))?.mtimeMs ?? 0;
    const dated = await Promise.all(paths.map(async (path) => ({ path, ms: await timeOf(path) })));
    for (const { path } of dated.sort((a, b) => a.ms - b.ms).slice(0, RECORDS_MAX / 10))
      await rm(path, { force: true });
  };
  const load = async (name: string): Promise<Value | undefined> => {
    const text = await readFile(join(dir, name), "utf8").catch(unlessMissing);
    return unsaved.get(name) ?? schema.safeParse(parseJson(text ?? "")).data;
  };
  return {
    recall: (key: string) => load(nameOf(key)),
    recallAll: async (): Promise<Value[]> => {
      const names = new Set([
        ...unsaved.keys(),
        ...((await readdir(dir).catch(unlessMissing)) ?? []),
      ]);
      const records: Value[] = [];
      for (const name of names) {
        // Any other file is one that is being written.
        const record = /^[0-9a-f]{32}$/.test(name) ? await load(name) : undefined;
        if (record !== undefined) records.push(record);
      }
      return records;
    },
    remember: async (key: string, record: Value) => {
      const name = nameOf(key);
      if (unsaved.size < RECORDS_MAX || unsaved.has(name)) unsaved.set(name, record);
      if (!(await Bun.file(join(dir, name)).exists())) await makeRoom();
      await writeDurably(dir, name, JSON.stringify(record));
      unsaved.delete(name);
    },
  };
}
