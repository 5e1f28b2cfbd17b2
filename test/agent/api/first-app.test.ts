import { afterAll, beforeAll, expect, test } from "bun:test";
import { createFirstApp } from "../../../agent/api/first-app.ts";
import { type ApiLab, createLab } from "./lab.ts";

let lab: ApiLab;
beforeAll(() => {
  lab = createLab();
});
afterAll(() => lab.engine.stop());

test("createFirstApp() responds like the full app, also for lazily loaded routes", async () => {
  const first = createFirstApp(lab.ports);
  const calls = [
    ["HEAD", "/_ping"],
    ["GET", "/v1.41/version"],
    ["GET", "/info"],
    ["GET", "/swarm"],
    ["POST", "/swarm/join"],
    ["OPTIONS", "/swarm/nothing"],
    ["GET", "/swarms"],
    ["GET", "/v1.41/nodes"],
    ["GET", "/networks/"],
    ["GET", "/services/missing"],
    ["GET", "/v9.99/info"],
  ] as const;
  const told = async (answer: Response) => ({
    status: answer.status,
    headers: Object.fromEntries(answer.headers),
    text: await answer.text(),
  });
  for (const [method, path] of calls) {
    const request = () => new Request(`http://shoal${path}`, { method });
    const expected = await told(await lab.app.fetch(request()));
    expect({ path, ...(await told(await first.fetch(request()))) }).toEqual({ path, ...expected });
  }
});
