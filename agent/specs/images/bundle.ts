/**
 * The format of a bundle. Its first layer is the index. Each further layer has the contents of its files one after
 * another, in the order of the index. No I/O.
 */
import { z } from "zod";
import { invalid } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";

export const BUNDLE_ENTRIES_MAX = 50_000;
export const BUNDLE_BYTES_MAX = 1024 * 1024 * 1024;
export const INDEX_BYTES_MAX = 16 * 1024 * 1024;
/** The name under which a bundle holds a single file. */
export const SINGLE_FILE = "file";
/** The file in which a volume records which project files it has received. */
export const MERGE_RECORD = ".shoal-files";

/** Files that only keep an empty directory in version control. */
export const PLACEHOLDERS = new Set([".gitkeep", ".keep", ".gitignore", ".placeholder", ".empty"]);
const VALUES_PER_ENTRY_MAX = 12;

const isName = (name: string) => name !== "" && name !== "." && name !== "..";
const id = z
  .int()
  .min(0)
  .max(2 ** 32 - 2);
export const ownerSchema = z.object({ uid: id, gid: id });
const common = ownerSchema.extend({
  /** The root directory has the path "". */
  path: z
    .string()
    .max(2_048)
    .refine((path) => path === "" || (!path.includes("\0") && path.split("/").every(isName))),
  mode: z.int().min(0).max(0o7777),
});
const entrySchema = z.discriminatedUnion("type", [
  common.extend({ type: z.literal("directory") }),
  common.extend({ type: z.literal("link"), target: z.string().regex(/^[^\0]{1,4095}$/) }),
  common.extend({
    type: z.literal("file"),
    size: z.int().min(0).max(BUNDLE_BYTES_MAX),
    sha256: z.string().regex(/^[0-9a-f]{64}$/),
    layer: z.int().min(0),
  }),
]);
/** Stops at the first bad entry, because zod would describe each of them. */
export const entriesSchema = z.custom<Entry[]>(
  (list) =>
    Array.isArray(list) &&
    list.length <= BUNDLE_ENTRIES_MAX &&
    list.every((entry) => entrySchema.safeParse(entry).success),
);
const indexSchema = z.object({
  /** The owner of the project's directory. */
  owner: ownerSchema,
  /** A directory precedes its entries. */
  entries: entriesSchema,
});

export type Owner = z.output<typeof ownerSchema>;
export type Entry = z.output<typeof entrySchema>;
export type FileEntry = Extract<Entry, { type: "file" }>;
export type BundleIndex = z.output<typeof indexSchema>;

export const parentOf = (path: string) => path.slice(0, Math.max(0, path.lastIndexOf("/")));

/** Parses JSON that has this many lists of entries. Users can write it, and tiny values would take too much memory. */
export function parseLists(text: string, listCount: number): unknown {
  let left = listCount * BUNDLE_ENTRIES_MAX * VALUES_PER_ENTRY_MAX;
  for (const _ of text.matchAll(/[,[]/g)) if (--left < 0) return undefined;
  return parseJson(text);
}

/** @throws {ClusterError} with code `invalid-argument` unless the text describes one tree. */
export function parseIndex(text: string): BundleIndex {
  const index = indexSchema.safeParse(parseLists(text, 1)).data;
  const types = new Map<string, Entry["type"]>();
  const isTree = index?.entries.every(({ path, type }, at) => {
    const hasParent = at === 0 ? path === "" : types.get(parentOf(path)) === "directory";
    const isNew = !types.has(path) && path !== MERGE_RECORD;
    types.set(path, type);
    return hasParent && isNew;
  });
  if (index && isTree && types.get("") === "directory") return index;
  throw invalid('the list of its files is malformed: run "shoal deploy" again');
}
