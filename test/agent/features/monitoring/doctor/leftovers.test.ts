import { expect, test } from "bun:test";
import type { NodeFacts } from "../../../../../agent/features/monitoring/doctor/facts.ts";
import {
  checkLeftovers,
  readLeftovers,
} from "../../../../../agent/features/monitoring/doctor/leftovers.ts";

const of = (cluster: string, task = "") => ({
  "shoal.cluster.id": cluster,
  "com.docker.swarm.task.name": task,
});

async function findings(LocalNodeState: string): Promise<string[]> {
  const getJson = async (path: string) => {
    if (path === "/info") return { Swarm: { LocalNodeState } };
    if (path === "/networks") return [{ Id: "i", Name: "ingress", Scope: "swarm" }];
    if (path.startsWith("/networks"))
      return [
        { Name: "old", Labels: of("earlier") },
        { Name: "new", Labels: of("now") },
      ];
    return [
      { Names: ["/db.1.a"], Labels: of("earlier", "db.1.a") },
      { Names: ["/committed"], Labels: of("earlier", "db.1.a") },
      { Names: ["/db.1.b"], Labels: of("now", "db.1.b") },
    ];
  };
  const facts = { leftovers: await readLeftovers({ getJson }, "now") } as NodeFacts;
  return checkLeftovers(facts).map(({ seen }) => seen.split(": ")[1] ?? "");
}

test("names the tasks and networks of an earlier cluster, and Swarm's once the engine has left it", async () => {
  expect(await findings("inactive")).toEqual(["db.1.a", "old", "ingress"]);
  expect(await findings("active")).toEqual(["db.1.a", "old"]);
});
