/** Keeps a copy of a merge's record beside the volume's directory, where no service can delete it. */
import { rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { MERGE_RECORD } from "../../specs/images/bundle.ts";
import { type MergeRecord, readRecord } from "./merge.ts";
import { openTree, type Tree } from "./tree.ts";

export async function saveSpareRecord(tree: Tree, path: string): Promise<void> {
  const record = await readRecord(tree);
  if (record) await writeSpare(tree, path, record);
}

/** Writes the copy first, so that the next start repeats both after an interruption. A deleted record stays deleted. */
export async function replaceRecords(tree: Tree, path: string, record: MergeRecord): Promise<void> {
  await writeSpare(tree, path, record);
  if (await readRecord(tree)) await write(tree, tree, record);
}

async function writeSpare(tree: Tree, path: string, record: MergeRecord): Promise<void> {
  const parent = openTree(dirname(path));
  try {
    await write(tree, parent, record);
  } finally {
    await parent.close();
  }
}

async function write(volume: Tree, into: Tree, record: MergeRecord): Promise<void> {
  const { uid = 0, gid = 0 } = (await volume.stat("")) ?? {};
  const text = Buffer.from(JSON.stringify(record));
  await into.write(MERGE_RECORD, { uid, gid, mode: 0o600 }, [text], true);
}

/** The copy does not count if the volume has none of its files, as after a restore from before the first merge. */
export async function readSpareRecord(tree: Tree, path: string): Promise<MergeRecord | undefined> {
  const parent = openTree(dirname(path));
  let record: MergeRecord | undefined;
  try {
    record = await readRecord(parent);
  } finally {
    await parent.close();
  }
  for (const entry of record?.merged ?? []) {
    const present = entry.type === "file" ? await tree.stat(entry.path) : undefined;
    if (present?.type === "file" && present.size > 0) return record;
  }
  return undefined;
}

/** Call when the volume has got other content, which the copy does not describe. */
export const removeSpareRecord = (path: string) =>
  rm(join(dirname(path), MERGE_RECORD), { force: true });
