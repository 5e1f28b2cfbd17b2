/** Runs the data path tests of encrypted networks in User-Mode Linux, whose kernel has ESP. */
import { describeUmlTests } from "../support/uml-rows.ts";

await describeUmlTests({
  title: "encrypted networks",
  file: "test/uml/encryption-rows.ts",
  rowsMin: 14,
});
