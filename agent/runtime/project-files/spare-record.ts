/** Keeps a copy of a merge's record beside the volume's directory, where no service can delete it. */
import { rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { MERGE_RECORD } from "../../specs/images/bundle.ts";
import { type MergeRecord, readRecord } from "./merge.ts";
import { openTree, type Tree } from "./tree.ts";

export async function saveSpareRecord(tree: Tree, path: string): Promise<void> {
  const record = await readRecord(tree);
  if (!record) return;
  const { uid = 0, gid = 0 } = (await tree.stat("")) ?? {};
  const parent = openTree(dirname(path));
  const text = Buffer.from(JSON.stringify(record));
  try {
    await parent.write(MERGE_RECORD, { uid, gid, mode: 0o600 }, [text], true);
  } finally {
    await parent.close();
  }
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
