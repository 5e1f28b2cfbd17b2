/** Brings a directory to the state of a bundle, and keeps what services have written to it. See DESIGN.md. */
import { z } from "zod";
import { invalid } from "../../../core/errors.ts";
import {
  CONFLICT_POLICIES,
  type ConflictPolicy,
  ON_CONFLICT_LABEL,
} from "../../../core/objects/project-files.ts";
import type { Task } from "../../../core/objects/task.ts";
import { listText } from "../../../core/text.ts";
import {
  type Entry,
  entriesSchema,
  type FileEntry,
  INDEX_BYTES_MAX,
  MERGE_RECORD,
  type Owner,
  ownerSchema,
  parentOf,
  parseLists,
  PLACEHOLDERS,
} from "../../specs/images/bundle.ts";
import type { Attributes, Present, Tree } from "./tree.ts";

const PATHS_SHOWN_MAX = 3;
/** A record lists the entries of the last complete merge, and of this many that were interrupted since. */
const ATTEMPTS_MAX = 2;
const LEFT_MAX = 1_000;
/** Python compiles a directory's modules into this one, and ignores them once their source is gone. */
const CACHE_DIRECTORY = "__pycache__";

/** SQLite and DuckDB keep a database's latest writes, or the way to undo them, beside its file. */
const JOURNAL_SUFFIXES = ["-wal", "-journal", ".wal"];

function isNote(path: string): boolean {
  const name = path.slice(path.lastIndexOf("/") + 1);
  return PLACEHOLDERS.has(name) || /^(readme\b|\.gitignore$)/i.test(name);
}

const pathsSchema = z.custom<string[]>(
  (list) => Array.isArray(list) && list.every((it) => typeof it === "string"),
);
const recordSchema = z.object({
  /** The bundle that the directory has. Absent while a merge runs. */
  id: z.string().optional(),
  /** The bundle before that, unless the last merge was a return to it. */
  previousId: z.string().optional(),
  /** The owner of the project, and the user who has got its files. */
  owner: ownerSchema,
  user: ownerSchema.optional(),
  /** The policy of the last merge. The spec to which a rollback returns may be from before it was set. */
  onConflict: z.enum(CONFLICT_POLICIES).optional(),
  /** The paths that a service had created before the project got the same content. No merge removes them. */
  adopted: pathsSchema,
  /** The files of an undone version that have stayed, because a service has changed them. */
  kept: pathsSchema.optional(),
  /** Set while a file is written in place. Whatever an interruption leaves of it is not a service's. */
  isWriting: z.literal(true).optional(),
  /** The entries that a merge has completed. */
  merged: entriesSchema,
  /** The project's former files that have stayed in a directory with a service's data. */
  left: entriesSchema.optional(),
  attempts: z.custom<Entry[][]>(
    (lists) =>
      Array.isArray(lists) &&
      lists.length <= ATTEMPTS_MAX &&
      lists.every((it) => entriesSchema.safeParse(it).success),
  ),
});
export type MergeRecord = z.output<typeof recordSchema>;

/** `entries` have the owners that the files get on this host. */
export type Source = { entries: Entry[]; read(file: FileEntry): AsyncIterable<Uint8Array> };

/** A service can change or delete the record. Its files then count as the service's own. */
export async function readRecord(tree: Tree): Promise<MergeRecord | undefined> {
  const { type, size = 0 } = (await tree.stat(MERGE_RECORD)) ?? {};
  if (type !== "file" || size > (1 + ATTEMPTS_MAX) * INDEX_BYTES_MAX) return undefined;
  return recordSchema.safeParse(parseLists(await tree.text(MERGE_RECORD), 1 + ATTEMPTS_MAX)).data;
}

/** Writes all entries into an empty directory. */
export async function fill(tree: Tree, source: Source): Promise<void> {
  for (const entry of source.entries) await put(tree, source, entry, await tree.stat(entry.path));
}

export type Merge = {
  id: string;
  owner: Owner;
  user: Owner | undefined;
  record: MergeRecord | undefined;
  onConflict: ConflictPolicy | undefined;
  rollback?: Task["rollback"];
  /** True for a single file, which running containers would lose if it were replaced. */
  isInPlace?: boolean;
  /** Waits until the directory's changes are on the disk. */
  flush(): Promise<void>;
};

/** @throws {ClusterError} with code `invalid-argument` for a conflict, before anything has changed. */
export async function merge(tree: Tree, source: Source, input: Merge): Promise<void> {
  const { id, owner, user, record } = input;
  const { merged = [], attempts = [], left = [], kept = [] } = record ?? {};
  const adopted = new Set(record?.adopted);
  const isReturn = record?.previousId === id;
  const isUndoing = isReturn || input.rollback !== undefined;
  // A rollback must not fail.
  const chosen =
    input.onConflict ??
    (isUndoing ? ((isReturn ? record.onConflict : undefined) ?? "keep") : undefined);
  const policy = record?.isWriting ? "replace" : chosen;
  const plan = await planMerge(tree, source.entries, [merged, ...attempts], {
    policy,
    adopted,
    left,
    kept,
    removesCode: isReturn && input.rollback === "automatic",
  });
  const stayed = [...plan.kept, ...(isUndoing ? [...plan.conflicts, ...plan.changed] : [])];
  const written = new Set(plan.writes.map(({ path }) => path));
  if (policy === undefined && plan.conflicts.length > 0) {
    const what = input.isInPlace ? "the file" : listText(plan.conflicts, PATHS_SHOWN_MAX);
    const other = input.isInPlace
      ? "undo the project's change"
      : "remove the file from the project";
    throw invalid(
      `both the project and a service have changed ${what}. To keep the service's version, set ${ON_CONFLICT_LABEL}=keep under deploy.labels, or ${other}. To overwrite it, and lose what the service has written, set ${ON_CONFLICT_LABEL}=replace`,
    );
  }
  const paths = new Set(source.entries.map(({ path }) => path));
  const replaced = new Set([
    ...plan.left.map(({ path }) => path),
    ...plan.removals.map(([path]) => path),
  ]);
  const mergedPaths = new Set(merged.map(({ path }) => path));
  const isOver = ({ path }: Entry) => paths.has(path) && mergedPaths.has(path) && record?.id !== id;
  const save = async (next: Omit<MergeRecord, "adopted">) => {
    // The directory's owner may copy or chown everything in it.
    const { uid = 0, gid = 0 } = (await tree.stat("")) ?? {};
    const text = Buffer.from(
      JSON.stringify({
        ...next,
        onConflict: input.onConflict,
        adopted: [...adopted],
        kept: next.id ? stayed.filter((it) => !written.has(it)).slice(-LEFT_MAX) : kept,
        left: [
          // A file that has returned to the project stays listed, for a rollback of that.
          ...left.filter((it) => !(next.id && (replaced.has(it.path) || isOver(it)))),
          ...(next.id ? plan.left : []),
        ].slice(-LEFT_MAX),
      }),
    );
    await tree.write(MERGE_RECORD, { uid, gid, mode: 0o600 }, [text], true);
  };
  const before = record?.id ?? record?.previousId;
  const running = [...attempts, source.entries].slice(-ATTEMPTS_MAX);
  const isWriting = (input.isInPlace && plan.writes.some(({ path }) => path !== "")) || undefined;
  await save({
    // An interrupted return must still be one when it is repeated.
    previousId: isReturn ? id : before,
    owner,
    user: record?.user,
    merged,
    attempts: running,
    isWriting,
  });
  for (const [path, present] of plan.removals.reverse()) await tree.remove(path, present);
  for (const entry of plan.writes) {
    const present = await tree.stat(entry.path);
    if (input.isInPlace && entry.type === "file" && present?.type === "file")
      await tree.overwrite(entry.path, entry, () => source.read(entry));
    else await put(tree, source, entry, present);
  }
  for (const [entry, present] of plan.attributes)
    await tree.setAttributes(entry.path, present, entry);
  await input.flush();
  for (const path of adopted.difference(paths)) adopted.delete(path);
  const previousId = record?.id === id ? record.previousId : isReturn ? undefined : before;
  await save({ id, previousId, owner, user, merged: source.entries, attempts: [] });
}

/** Removes the project's files and the record, unless a service has changed or added one: they may be its data. */
export async function removeMerged(tree: Tree, flush: () => Promise<void>): Promise<void> {
  const [record, recordFile] = [await readRecord(tree), await tree.stat(MERGE_RECORD)];
  if (!record || !recordFile) return;
  const versions = [record.merged, ...record.attempts];
  const listed = Map.groupBy(versions.flat(), (entry) => entry.path);
  for (const [path, known] of listed) {
    const present = await tree.stat(path);
    if (present && !(await matching(tree, path, present, known))) return;
    for (const name of present?.type === "directory" ? await tree.list(path) : []) {
      const inner = path === "" ? name : `${path}/${name}`;
      if (listed.has(inner) || inner === MERGE_RECORD) continue;
      // Docker leaves an empty file where it has mounted a secret.
      const { type, size } = (await tree.stat(inner)) ?? {};
      if (type !== "file" || size !== 0) return;
    }
  }
  const root = record.merged.slice(0, 1);
  const plan = await planMerge(tree, root, versions, {
    policy: "keep",
    adopted: new Set(record.adopted),
  });
  for (const [path, present] of plan.removals.reverse())
    if (path !== "") await tree.remove(path, present);
  await flush();
  await tree.remove(MERGE_RECORD, recordFile);
}

type Plan = {
  /** A directory precedes its entries. */
  removals: [string, Present][];
  writes: Entry[];
  attributes: [Entry, Present][];
  conflicts: string[];
  left: Entry[];
  /** The files that leave the project after a service has changed them. */
  changed: string[];
  /** The earlier `kept` files that are still there, and no new conflict. */
  kept: string[];
};

type PlanOptions = {
  policy: ConflictPolicy | undefined;
  adopted: Set<string>;
  left?: Entry[];
  kept?: string[];
  /** A failed version's new directory has never been in use, so what a service has written there does not hold it. */
  removesCode?: boolean;
};

/** `versions` are the lists of entries that merges have written, or may have. Adds to `adopted`. */
async function planMerge(
  tree: Tree,
  entries: Entry[],
  versions: Entry[][],
  { policy, adopted, left = [], kept = [], removesCode }: PlanOptions,
): Promise<Plan> {
  const plan: Plan = {
    removals: [],
    writes: [],
    attributes: [],
    conflicts: [],
    left: [],
    changed: [],
    kept: [],
  };
  const known = Map.groupBy(versions.flat(), ({ path }) => path);
  const wanted = new Map(entries.map((entry) => [entry.path, entry]));
  const former = Map.groupBy(left, ({ path }) => path);
  const journalsOf = async (path: string, { type }: Pick<Present, "type">) => {
    const found: [string, Present][] = [];
    for (const name of type === "file" ? JOURNAL_SUFFIXES.map((it) => `${path}${it}`) : []) {
      const present = await tree.stat(name);
      if (present?.type !== "file" || present.size === 0) continue;
      if (!(await matching(tree, name, present, known.get(name) ?? [])))
        found.push([name, present]);
    }
    return found;
  };
  const isOriginal = async (path: string, present: Present) =>
    (await matching(tree, path, present, known.get(path) ?? former.get(path) ?? [])) !==
      undefined && (await journalsOf(path, present)).length === 0;
  const removed = new Set<string>();
  for (const path of [...known.keys()].filter((it) => !wanted.has(it)).sort()) {
    const present = await tree.stat(path);
    if (!present || adopted.has(path)) continue;
    if (!(await isOriginal(path, present))) {
      plan.changed.push(path);
      continue;
    }
    plan.removals.push([path, present]);
    removed.add(path);
  }
  const becomesEmpty = async (path: string, ignored?: Map<string, Entry>): Promise<boolean> => {
    for (const inner of (await tree.list(path)).map((name) => `${path}/${name}`)) {
      const isDirectory = (await tree.stat(inner))?.type === "directory";
      if (ignored && isDirectory && inner.endsWith(`/${CACHE_DIRECTORY}`)) continue;
      // Docker leaves an empty directory where it has mounted a volume.
      if (!removed.has(inner) && !(ignored && (isDirectory || ignored.has(inner)))) return false;
      if (isDirectory && !(await becomesEmpty(inner, ignored))) return false;
    }
    return true;
  };
  // A directory that leaves the project after a service has written to it holds data, which must stay whole.
  const inUse = new Set([""]);
  for (const { path, type } of entries) {
    if (type === "directory" || PLACEHOLDERS.has(path.slice(path.lastIndexOf("/") + 1))) continue;
    for (let at = parentOf(path); !inUse.has(at); at = parentOf(at)) inUse.add(at);
  }
  const topOf = (path: string): string =>
    inUse.has(parentOf(path)) ? path : topOf(parentOf(path));
  // A directory with an adopted file is not new. Its empty files are a service's too, but look like mount points.
  const isAdoptedFile = (path: string) => known.get(path)?.some(({ type }) => type !== "directory");
  const older = new Set([...adopted].filter(isAdoptedFile).map(topOf));
  const isData = new Map<string, boolean>();
  for (const path of removed) {
    const top = topOf(path);
    if (removesCode && !former.has(path) && !older.has(top)) continue;
    if (!isData.has(top))
      isData.set(
        top,
        (await tree.stat(top))?.type === "directory" && !(await becomesEmpty(top, wanted)),
      );
    if (!isData.get(top)) continue;
    removed.delete(path);
    plan.left.push(...(known.get(path) ?? []));
  }
  // The mounted directory itself may be a database's, if none of the project's former files is left but a note.
  const files = entries.filter(({ path, type }) => type !== "directory" && !isNote(path));
  const isLeft = removed.size > 0 && !removesCode && !files.some(({ path }) => known.has(path));
  const isRootData =
    isLeft &&
    (plan.left.length > 0 ||
      (!files[0] && (plan.changed.length > 0 || (await hasOtherEntry(tree, [known, wanted])))));
  for (const path of isRootData ? removed : []) {
    removed.delete(path);
    plan.left.push(...(known.get(path) ?? []));
  }
  plan.removals = plan.removals.filter(([path]) => removed.has(path));
  const isChanged = ({ path, ...entry }: Entry) => {
    const earlier = known.get(path) ?? [];
    return earlier.length < versions.length || !earlier.every((it) => isSame(it, entry));
  };
  const restored = new Set<string>();
  for (const path of kept) {
    const [present, entry] = [await tree.stat(path), wanted.get(path)];
    // A database's journal would be applied to the project's file.
    const journals = present ? [] : await journalsOf(path, { type: "file" });
    if (journals.length > 0)
      plan.kept.push(path, ...journals.map(([name]) => name).filter((it) => !kept.includes(it)));
    else if (!present) restored.add(path);
    else if (!entry || !(isChanged(entry) || (await matching(tree, path, present, [entry]))))
      plan.kept.push(path);
  }
  /** A directory that a service has deleted comes back only if a change needs it. */
  const needed = new Set<string>();
  for (const { path } of entries.filter((it) => isChanged(it) || restored.has(it.path)))
    for (let at = path; at !== "" && !needed.has(at); at = parentOf(at)) needed.add(at);
  const written = new Set<string>();
  const skipped = new Set<string>();
  for (const entry of entries) {
    const { path } = entry;
    if (path !== "" && skipped.has(parentOf(path))) {
      skipped.add(path);
      continue;
    }
    const present = written.has(parentOf(path)) ? undefined : await tree.stat(path);
    const earlier = known.get(path) ?? [];
    const isMountPoint =
      present?.type === "file" &&
      present.size === 0 &&
      (await journalsOf(path, present)).length === 0;
    if (
      present &&
      path !== "" &&
      earlier.length === 0 &&
      !isMountPoint &&
      !(await isOriginal(path, present))
    )
      adopted.add(path);
    const isDue = needed.has(path);
    if (!isDue || (present && (await matching(tree, path, present, [entry])))) {
      if (present?.type !== entry.type) continue;
      const next = withOwnAttributes(entry, present, earlier);
      if (!hasAttributes(present, next)) plan.attributes.push([next, present]);
      continue;
    }
    // A journal would be applied to the new file and corrupt it, even if its own file has been deleted.
    const journals = written.has(parentOf(path)) ? [] : await journalsOf(path, present ?? entry);
    const isFree = !present
      ? journals.length === 0
      : isMountPoint ||
        (present.type === "directory" ? await becomesEmpty(path) : await isOriginal(path, present));
    if (!isFree) plan.conflicts.push(path);
    if (!isFree && policy !== "replace") {
      skipped.add(path);
      continue;
    }
    if (!isFree && present?.type === "directory")
      throw invalid(
        `${path} is a directory with a service's files, but not in the project: delete it in a task, or rename it in the project`,
      );
    // The file came from the project, and nothing of the service's is left in it.
    if (!isFree && kept.includes(path)) adopted.delete(path);
    plan.removals.push(...journals);
    const isReplaced = present?.type === entry.type && earlier.length > 0;
    const isOwnerKept = isReplaced && !earlier.some(({ uid }) => uid === present.uid);
    plan.writes.push(isOwnerKept ? { ...entry, uid: present.uid, gid: present.gid } : entry);
    written.add(path);
  }
  return plan;
}

/** Reports whether a service has added an entry at the top of the directory. */
async function hasOtherEntry(tree: Tree, listed: Map<string, unknown>[]): Promise<boolean> {
  for (const name of await tree.list("")) {
    if (name === MERGE_RECORD || listed.some((it) => it.has(name))) continue;
    // Docker leaves an empty file where it has mounted a secret.
    const { type, size } = (await tree.stat(name)) ?? {};
    if (type !== "file" || size !== 0) return true;
  }
  return false;
}

/** Keeps the owner and the mode that a service has chosen, each on its own: many entrypoints run `chown -R`. */
function withOwnAttributes(entry: Entry, { uid, gid, mode }: Present, earlier: Entry[]): Entry {
  // Docker creates mount points and volumes as root.
  if (earlier.length === 0) return uid === 0 ? entry : { ...entry, uid, gid, mode };
  return {
    ...entry,
    ...(!earlier.some((it) => it.uid === uid && it.gid === gid) && { uid, gid }),
    ...(!earlier.some((it) => it.mode === mode) && { mode }),
  };
}

type Content = { type: Entry["type"]; sha256?: string; target?: string };

const isSame = (a: Content, b: Content) =>
  a.type === b.type && a.sha256 === b.sha256 && a.target === b.target;

const hasAttributes = (a: Attributes, b: Attributes) =>
  a.uid === b.uid && a.gid === b.gid && a.mode === b.mode;

/** Returns the candidate whose content the path has. */
export async function matching(tree: Tree, path: string, present: Present, candidates: Entry[]) {
  const { type, target, size } = present;
  const similar = candidates.filter(
    (it) => it.type === type && (it.type !== "file" || it.size === size),
  );
  const sha256 = type === "file" && similar.length > 0 ? await tree.sha256(path) : undefined;
  return similar.find((it) =>
    isSame(it, { type: it.type, ...(sha256 && { sha256 }), ...(target && { target }) }),
  );
}

async function put(tree: Tree, source: Source, entry: Entry, present: Present | undefined) {
  const { path, type } = entry;
  if (type === "directory" && present?.type === type)
    return tree.setAttributes(path, present, entry);
  if (present && (type === "directory" || present.type === "directory"))
    await tree.remove(path, present);
  if (type === "directory") await tree.makeDirectory(path, entry);
  else if (type === "link") await tree.link(path, entry, entry.target);
  else await tree.write(path, entry, source.read(entry));
}
