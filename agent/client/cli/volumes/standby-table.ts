/** Prints a table of volumes or slots together with their standby copies. */
import { plainLine } from "../../../platform/host/plain-text.ts";
import type { StandbyInfo } from "../../../specs/volumes.ts";
import { standbyText } from "../../volume-text.ts";
import { print, printError } from "../common/print.ts";
import { table } from "../common/table.ts";

/** `items` are in the order of `rows`. The column appears only if one of them has a standby copy. */
export function printWithStandbys(
  titles: string[],
  rows: string[][],
  items: readonly { Name: string; Standby?: StandbyInfo }[],
): void {
  if (!items.some(({ Standby }) => Standby)) return print(table(titles, rows));
  const cells = items.map(({ Standby }) => (Standby ? standbyText(Standby) : "-"));
  const wider = rows.map((row, index) => [...row, cells[index] ?? ""]);
  print(table([...titles, "STANDBY"], wider));
  for (const { Name, Standby } of items)
    if (Standby?.Reason !== undefined)
      printError(plainLine(`Standby of ${Name} is ${Standby.State}: ${Standby.Reason}`));
}
