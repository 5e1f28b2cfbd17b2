import type { RaftIndex } from "../ids.ts";
import type { TableName, Tables } from "./action.ts";
import type { ClusterView } from "./view.ts";

/** A string of the form `<table>/<id>`, which identifies an object in indexes that span several tables. */
export type ObjectKey = string;

/**
 * The store interface that `apply` uses. It adds write methods and two indexes (claims.ts) to the read methods of a
 * view. One index tracks claimed values such as names and ports, and the other tracks references between objects.
 * Writes are not validated here, because `apply` has done that. memory-rows.ts implements the interface.
 */
export type RowStore = ClusterView & {
  get<T extends TableName>(table: T, id: string): Tables[T] | undefined;
  /**
   * Creates or replaces an object.
   * @throws if the object's name, ports or addresses are malformed and cannot be read. The store is then unchanged.
   */
  put<T extends TableName>(table: T, object: Tables[T]): void;
  delete(table: TableName, id: string): void;
  /** Returns the object that exclusively holds this unique value (a name, port or address; see claims.ts), if any. */
  exclusiveHolder(claim: string): ObjectKey | undefined;
  /** Returns the objects that share this value, sorted by key. Only host-mode ports can be shared (claims.ts). */
  sharedHolders(claim: string): readonly ObjectKey[];
  /** The objects that reference `target`, sorted by key. */
  referrers(target: ObjectKey): readonly ObjectKey[];
  /** Records `index` as the last applied entry. */
  setIndex(index: RaftIndex): void;
};
