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
  return {
    recall: async (key: string): Promise<Value | undefined> => {
      const text = await readFile(join(dir, nameOf(key)), "utf8").catch(unlessMissing);
      return unsaved.get(key) ?? schema.safeParse(parseJson(text ?? "")).data;
    },
    remember: async (key: string, record: Value) => {
      if (unsaved.size < RECORDS_MAX || unsaved.has(key)) unsaved.set(key, record);
      if (!(await Bun.file(join(dir, nameOf(key))).exists())) await makeRoom();
      await writeDurably(dir, nameOf(key), JSON.stringify(record));
      unsaved.delete(key);
    },
  };
}
