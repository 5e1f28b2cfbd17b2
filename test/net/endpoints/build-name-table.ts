import { nameItems } from "../../../net/endpoints/name-change.ts";
import { changeNames, createNameTable, type NameTable } from "../../../net/endpoints/name-table.ts";
import type { MeshTable } from "../../../net/endpoints/table.ts";

/** Builds the DNS name index from the endpoint table. */
export function nameTable(table: MeshTable): NameTable {
  const names = createNameTable();
  changeNames(names, { put: nameItems(table), removed: [] });
  return names;
}
