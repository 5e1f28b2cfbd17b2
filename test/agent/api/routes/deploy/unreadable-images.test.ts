/** A stateful service keeps its data in its image's volume, and is renamed while the manager cannot read the image. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { imageVolumeName } from "../../../../../agent/specs/stacks/compose/names.ts";
import { makeTask, NODE_ID } from "../../fake-ports.ts";
import { type ApiLab, createLab } from "../../lab.ts";

const IMAGE = "private.example/pg:16";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

function setReadable(isReadable: boolean): void {
  lab.ports.declaredVolumes = async () => (isReadable ? ["/data"] : undefined);
}

/** Only the node knows the image's volume unless the manager has named it. */
function startTask(wasReadable: boolean): void {
  const service = lab.ports.rows.serviceByName("shop_db") ?? expect.unreachable();
  const unlisted = wasReadable ? {} : { unlistedPaths: ["/data"] };
  const status = { state: "running" as const, atMs: 2, message: "", ...unlisted };
  lab.ports.put("service", { ...service, slots: { 1: { nodeId: NODE_ID } } });
  lab.ports.put("task", makeTask(service, "t1", { status }));
}

const COMMANDS = {
  "shoal deploy": (name: string) => putStack(name, { Project: {} }),
  "shoal stack deploy": (name: string) => putStack(name, {}),
  "docker stack deploy --prune": async (name: string) => {
    await lab.call("DELETE", "/services/shop_db");
    return lab.call("POST", "/services/create", {
      Name: `shop_${name}`,
      Labels: { "com.docker.stack.namespace": "shop", "shoal.stateful": "true" },
      TaskTemplate: { ContainerSpec: { Image: IMAGE } },
    });
  },
};

function putStack(name: string, options: object) {
  const Text = `services: {${name}: {image: "${IMAGE}", deploy: {labels: [shoal.stateful=true]}}}`;
  const body = { Files: [{ Name: "compose.yaml", Text }], ResolveImage: "never", ...options };
  return lab.call("PUT", "/shoal/v1/stacks/shop", body, { "content-type": "application/json" });
}

test.each(
  Object.entries(COMMANDS).flatMap(([name, deploy]) =>
    [true, false].map((wasReadable) => [name, wasReadable, deploy] as const),
  ),
)("%s refuses that (readable before: %p)", async (_, wasReadable, deploy) => {
  setReadable(wasReadable);
  expect((await deploy("db")).status).toBeLessThan(300);
  startTask(wasReadable);
  setReadable(false);
  const { status, text } = await deploy("pg");
  expect([status, text]).toEqual([400, expect.stringContaining("shop_db")]);
  expect(lab.ports.rows.serviceByName("shop_pg")).toBeUndefined();
});

test("the volume's record still shows that once the former task has gone", async () => {
  const name = imageVolumeName("shop_db", "/data", "1");
  const users = [{ serviceName: "shop_db", slot: 1 }];
  const copy = { id: `${NODE_ID}.${name}`, nodeId: NODE_ID, name, hostname: "h", stack: "shop" };
  lab.ports.put("volume", { ...copy, users, version: 1, createdAtMs: 0, updatedAtMs: 0 });
  setReadable(false);
  const refused = await COMMANDS["docker stack deploy --prune"]("pg");
  expect([refused.status, refused.text]).toEqual([400, expect.stringContaining(name)]);
  expect((await putStack("pg", {})).text).toContain(name);
});

test("a readable image without volumes is not taken for an unreadable one", async () => {
  setReadable(true);
  await putStack("db", {});
  startTask(true);
  lab.ports.declaredVolumes = async () => [];
  expect((await putStack("pg", {})).status).toBe(200);
});
