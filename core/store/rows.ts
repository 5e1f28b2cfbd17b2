import type { RaftIndex } from "../ids.ts";
import type { TableName, Tables } from "./action.ts";
import type { ClusterView } from "./view.ts";

/** `<table>/<id>`, which identifies an object in indexes that span several tables. */
export type ObjectKey = string;

/**
 * The store interface that `apply` uses: a view's reads, the claim and reference indexes (claims.ts), and writes.
 * Writes are not validated here, because `apply` has done that. memory-rows.ts implements it.
 */
export type RowStore = ClusterView & {
  get<T extends TableName>(table: T, id: string): Tables[T] | undefined;
  /**
   * Creates or replaces an object.
   * @throws if the object is so malformed that its name, ports or addresses cannot be read. The store is then
   * unchanged.
   */
  put<T extends TableName>(table: T, object: Tables[T]): void;
  delete(table: TableName, id: string): void;
  /** Returns the object that exclusively holds this unique value (a name, port or address; see claims.ts), if any. */
  exclusiveHolder(claim: string): ObjectKey | undefined;
  /** Returns the objects that share this value (a host-mode port; see claims.ts), sorted by key. */
  sharedHolders(claim: string): readonly ObjectKey[];
  /** The objects that reference `target`, sorted by key. */
  referrers(target: ObjectKey): readonly ObjectKey[];
  /** Records `index` as the last applied entry. */
  setIndex(index: RaftIndex): void;
};
