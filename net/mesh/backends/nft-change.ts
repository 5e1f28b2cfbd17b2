/**
 * Computes the transaction that turns one nftables table into another. Does no I/O.
 *
 * A transaction changes set and map elements, and may also add or delete chains before and after that. Most
 * transactions change only elements and can be sent over netlink (`../kernel/nft-netlink.ts`). Any transaction can be
 * rendered as input for `nft` (`nftChangesText`).
 */
import { type NftElementChange, nftElementText } from "../kernel/nft-elements.ts";
import type { FilterPlan } from "../plan/plan.ts";
import { changedParts } from "../plan/change.ts";
import {
  type NftFeatures,
  type NftTable,
  nftTableName,
  renderNftTable,
  spreadChains,
} from "../kernel/render.ts";

export type NftChange = {
  /**
   * `nft` commands to run before the element changes. They create the chains that new elements refer to, or replace a
   * whole table.
   */
  before: readonly string[];
  elements: readonly NftElementChange[];
  /** `nft` commands that delete chains which no element refers to any more. */
  after: readonly string[];
};

export const NO_NFT_CHANGE: NftChange = { before: [], elements: [], after: [] };

/** Wraps `nft` input, such as a whole table, as a change. */
export function textNftChange(text: string): NftChange {
  return { before: [text.trimEnd()], elements: [], after: [] };
}

export function isNftChangeEmpty({ before, elements, after }: NftChange): boolean {
  return before.length + elements.length + after.length === 0;
}

/** Renders the changes, in order, as one `nft` transaction. */
export function nftChangesText(changes: readonly NftChange[]): string {
  const lines = changes.flatMap(({ before, elements, after }) => [
    ...before,
    ...elements.map(elementLine),
    ...after,
  ]);
  return lines.map((line) => `${line}\n`).join("");
}

function elementLine({ kind, family, set, elements }: NftElementChange): string {
  const list = elements.map(nftElementText).join(", ");
  return `${kind} element ${nftTableName(family)} ${set} { ${list} }`;
}

/**
 * Returns the nftables change between two desired states. For speed, it renders only the entries that differ. The
 * result is the same as calling `nftChange` on the two full tables.
 */
export function nftPlanChange(
  before: FilterPlan,
  after: FilterPlan,
  commandsMax: number,
  features?: NftFeatures,
): NftChange | undefined {
  const parts = changedParts(before, after);
  const left = renderNftTable(parts.before, features);
  const right = renderNftTable(parts.after, features);
  if (!isSameChains(left.chains, right.chains)) {
    // The load-balancing chains differ, so compare them using the full desired states. These chains are shared between
    // services: a chain that a changed service no longer uses may still be needed by an unchanged service.
    left.chains = spreadChains(before);
    right.chains = spreadChains(after);
  }
  return nftChange(left, right, commandsMax);
}

function isSameChains(a: NftTable["chains"], b: NftTable["chains"]): boolean {
  return a.size === b.size && [...a].every(([name, rule]) => b.get(name) === rule);
}

/**
 * Returns the incremental change from table `before` to table `after`. Returns undefined if the whole table must be
 * replaced instead, because a static chain or an interval set changed, or the change exceeds `commandsMax`.
 */
export function nftChange(
  before: NftTable,
  after: NftTable,
  commandsMax: number,
): NftChange | undefined {
  if (before.family !== after.family || before.fixed !== after.fixed) return undefined;
  if (before.sets.length !== after.sets.length) return undefined;
  const elements = elementChanges(before, after, commandsMax);
  if (!elements) return undefined;
  const change = {
    before: chainLines(before, after),
    elements,
    after: chainRemovalLines(before, after),
  };
  const { length } = [...change.before, ...elements, ...change.after];
  return length > commandsMax ? undefined : change;
}

function chainLines(before: NftTable, after: NftTable): string[] {
  const name = nftTableName(after.family);
  return [...after.chains].flatMap(([chain, rule]) => {
    const old = before.chains.get(chain);
    if (old === rule) return [];
    return [
      old === undefined ? `add chain ${name} ${chain}` : `flush chain ${name} ${chain}`,
      // Split the chain's text into rules, because `add rule` accepts only one and a published port's chain has two.
      ...rule
        .split("; ")
        .filter((part) => part !== "")
        .map((part) => `add rule ${name} ${chain} ${part}`),
    ];
  });
}

function chainRemovalLines(before: NftTable, after: NftTable): string[] {
  const name = nftTableName(after.family);
  return [...before.chains.keys()]
    .filter((chain) => !after.chains.has(chain))
    .flatMap((chain) => [`flush chain ${name} ${chain}`, `delete chain ${name} ${chain}`]);
}

/** Returns the element deletions followed by the additions. A key whose value changes appears in both. */
function elementChanges(
  before: NftTable,
  after: NftTable,
  elementsMax: number,
): NftElementChange[] | undefined {
  const { family } = after;
  const removed: NftElementChange[] = [];
  const added: NftElementChange[] = [];
  for (const [index, set] of after.sets.entries()) {
    const old = before.sets[index];
    if (old?.name !== set.name || old.declaration !== set.declaration) return undefined;
    const deleted = missingIn(set.elements, old.elements);
    const inserted = missingIn(old.elements, set.elements);
    if (deleted.length + inserted.length === 0) continue;
    const { name, shape } = set;
    if (shape === undefined || deleted.length + inserted.length > elementsMax) return undefined;
    if (deleted.length > 0)
      removed.push({ kind: "delete", family, set: name, shape, elements: deleted });
    if (inserted.length > 0)
      added.push({ kind: "add", family, set: name, shape, elements: inserted });
  }
  return [...removed, ...added];
}

type Elements = NftTable["sets"][number]["elements"];

function missingIn(reference: Elements, elements: Elements) {
  return [...elements].filter(
    ([key, value]) => !reference.has(key) || reference.get(key) !== value,
  );
}
