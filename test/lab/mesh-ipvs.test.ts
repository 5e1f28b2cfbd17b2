/** Runs the mesh connectivity matrix with the IPVS backend in User-Mode Linux. */
import { describeUmlRows } from "./uml-rows.ts";

await describeUmlRows({
  title: "mesh by ipvs",
  file: "test/uml/ipvs-rows.ts",
  rowsMin: 15,
});
