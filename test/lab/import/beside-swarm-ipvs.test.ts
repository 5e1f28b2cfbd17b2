/** Runs shoal beside Docker Swarm's routing mesh and virtual IPs, which need IPVS, in User-Mode Linux. */
import { newestEngine } from "../support/newest-engine.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { describeUmlTests } from "../support/uml-rows.ts";

// Docker Engine 20.10 starts a new process for each step of a network change, which is too slow in this kernel.
const newest = fullOnlyObstacle === undefined ? await newestEngine() : undefined;

await describeUmlTests({
  title: "beside Docker Swarm's routing mesh",
  file: "test/uml/beside-swarm-rows.ts",
  rowsMin: 6,
  hasLab: true,
  obstacle: newest?.obstacle,
  env: { SHOAL_LAB_ENGINE: newest?.engine ?? "" },
});
