/** Runs the data path tests of encrypted networks in User-Mode Linux, whose kernel has ESP. */
import { describeUmlRows } from "./uml-rows.ts";

await describeUmlRows({
  title: "encrypted networks",
  file: "test/uml/encryption-rows.ts",
  rowsMin: 14,
});
