import { expect, test } from "bun:test";
import { createRouteTotals } from "../../../net/proxy/metrics.ts";
import type { AssignedRoute } from "../../../net/proxy/model.ts";
import type { Runtime } from "../../../net/proxy/runtime.ts";

type Minute = [ok: number, refused: number, errors: number];
const FAILS: Minute = [0, 0, 6];
const IDLE: Minute = [0, 0, 0];
const PAUSE = Array.from({ length: 7 }, () => IDLE);

test.each<[string, Minute[], number]>([
  ["errors in two readings", [FAILS, FAILS], 1],
  ["the same with a few refusals", [FAILS, [0, 2, 6], IDLE], 1],
  ["one burst", [[0, 0, 500], IDLE], 0],
  [
    "a few errors",
    [
      [0, 0, 1],
      [0, 0, 1],
    ],
    0,
  ],
  ["errors among successes", [FAILS, [1, 0, 500]], 0],
  ["errors among refusals", [FAILS, [0, 50, 6]], 0],
  ["errors, and no request since", [FAILS, FAILS, ...PAUSE], 1],
  ["the same, and then another error", [FAILS, FAILS, ...PAUSE, [0, 0, 1]], 1],
  ["the same, and then a success", [FAILS, FAILS, ...PAUSE, [1, 0, 0]], 0],
  ["errors far apart", [FAILS, ...PAUSE, FAILS], 0],
])("%s", async (_title, minutes, count) => {
  let [nowMs, totals] = [0, IDLE];
  const ask = async () => `# pxname,hrsp_2xx,hrsp_4xx,hrsp_5xx\nb1,${totals.join()}\n`;
  const runtime = { ask } as unknown as Runtime;
  const routes = createRouteTotals(() => nowMs);
  const route = { backend: "b1", serviceName: "web", host: "shop.test", path: "/" };
  await routes.assign(runtime, [route as AssignedRoute]);
  for (const [ok, refused, errors] of minutes) {
    nowMs += 60_000;
    totals = [totals[0] + ok, totals[1] + refused, totals[2] + errors];
    await routes.sample(runtime);
  }
  expect(routes.failing()).toHaveLength(count);
});
