/** Runs the mesh connectivity matrix with the IPVS backend in User-Mode Linux. */
import { describeUmlTests } from "../support/uml-rows.ts";

await describeUmlTests({
  title: "mesh by ipvs",
  file: "test/uml/ipvs-rows.ts",
  rowsMin: 15,
});
