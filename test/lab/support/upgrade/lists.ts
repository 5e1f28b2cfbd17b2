/** Compares the Docker API's object lists, which must be the same on every manager regardless of its version. */
import type { Host } from "../../../../scripts/lab/host.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { get } from "../chaos/cluster-state.ts";

const LISTS = ["services", "tasks", "nodes", "secrets", "configs", "networks"] as const;
const SHOWN_MAX = 5;

/** The subset of Docker's API types that this file reads. */
type Item = { ID?: string; Id?: string; Scope?: string; Spec?: unknown };
export type Lists = Record<(typeof LISTS)[number], Record<string, Item>>;

/**
 * Returns each list, keyed by object ID.
 * @throws {Error} when the manager does not respond, or its response is stale.
 */
export async function readLists(manager: Host): Promise<Lists> {
  const entries = LISTS.map(async (list) => {
    const items = await get<Item[]>(manager, `/${list}`);
    // Skip local networks, which differ between hosts.
    const shared = items.filter(({ Scope }) => Scope === undefined || Scope === "swarm");
    return [list, Object.fromEntries(shared.map((item) => [item.ID ?? item.Id ?? "", item]))];
  });
  // The cast is safe: there is one entry for each name in LISTS.
  return Object.fromEntries(await Promise.all(entries)) as Lists;
}

/**
 * Returns the paths at which two responses differ, with both values. If `isSameVersion` is false, a field that only one
 * version returns is ignored.
 */
export function differences(one: unknown, other: unknown, isSameVersion: boolean): string[] {
  const found: string[] = [];
  const look = (a: unknown, b: unknown, path: string, isField: boolean) => {
    if (isField && !isSameVersion && (a === undefined || b === undefined)) return;
    if (!isObject(a) || !isObject(b)) {
      if (a !== b) found.push(`${path}: ${JSON.stringify(a)} and ${JSON.stringify(b)}`);
      return;
    }
    // The first two levels are list names and object IDs, which must never be missing.
    const isDeep = path.includes("/");
    for (const key of new Set([...Object.keys(a), ...Object.keys(b)])) {
      look(a[key], b[key], path === "" ? key : `${path}/${key}`, isDeep && !Array.isArray(a));
    }
  };
  look(one, other, "", false);
  return found;
}

/** Returns the changes to the desired state: service specs, secrets, configs and networks. Ignores nodes and tasks. */
export function desiredStateChanges(before: Lists, after: Lists): string[] {
  const wishesOf = ({ services, secrets, configs, networks }: Lists) => {
    // Compare only the spec, because the managers maintain the other service fields.
    const specs = Object.entries(services).map(([id, { Spec }]) => [id, { Spec }] as const);
    return { services: Object.fromEntries(specs), secrets, configs, networks };
  };
  return differences(wishesOf(before), wishesOf(after), true).map((text) => `changed: ${text}`);
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null;
}

/**
 * Waits until all managers return the same lists, and returns them.
 * @throws {Error} with the differences when the managers do not converge.
 */
export async function waitEqualLists(
  managers: readonly { host: Host; version: string }[],
): Promise<Lists> {
  let last: string[] = [];
  try {
    return await waitFor(
      "equal lists",
      async () => {
        last = [];
        const answers = await Promise.all(
          managers.map(async (manager) => ({ manager, lists: await readLists(manager.host) })),
        );
        for (const [index, { manager: one, lists }] of answers.entries()) {
          for (const { manager: other, lists: others } of answers.slice(index + 1)) {
            const found = differences(lists, others, one.version === other.version);
            last.push(...found.map((text) => `${one.host.name}, ${other.host.name}: ${text}`));
          }
        }
        const first = answers[0]?.lists;
        if (!first) throw new Error("No managers");
        return last.length === 0 && first;
      },
      { intervalMs: 300 },
    );
  } catch (error) {
    if (last.length === 0) throw error;
    const shown = last.slice(0, SHOWN_MAX).join("; ");
    throw new Error(`${last.length} differences between managers: ${shown}`, { cause: error });
  }
}
