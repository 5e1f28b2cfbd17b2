/** Runs shoal beside Docker Swarm's routing mesh and virtual IPs, which need IPVS, in User-Mode Linux. */
import { describeUmlTests } from "./uml-rows.ts";

await describeUmlTests({
  title: "beside Docker Swarm's routing mesh",
  file: "test/uml/beside-swarm-rows.ts",
  rowsMin: 4,
  hasLab: true,
});
