import { expect, test } from "bun:test";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { standbyLabelsProblem, standbyPolicyOf } from "../../../core/objects/standby-copy.ts";

const ON = { "shoal.stateful": "true", "shoal.standby.interval": "15s" };
const specOf = (Labels: Labels, ...Mounts: Record<string, unknown>[]): ServiceSpec => ({
  Name: "db",
  Labels,
  Mode: { Replicated: { Replicas: 1 } },
  TaskTemplate: { ContainerSpec: { Image: "postgres", Mounts } },
});

test("one label gives a manual failover with a lease", () => {
  expect(standbyLabelsProblem(specOf(ON))).toBeUndefined();
  expect(standbyPolicyOf(ON)).toEqual({
    intervalMs: 15_000,
    isAutomatic: false,
    leaseMs: 30_000,
    ageMsMax: 345_000,
  });
  expect(standbyPolicyOf({ ...ON, "shoal.standby.lease": "none" })?.leaseMs).toBeUndefined();
  expect(standbyPolicyOf({ "shoal.stateful": "true" })).toBeUndefined();
});

test.each<[Labels, string]>([
  [{ ...ON, "shoal.standby.interval": "1s" }, "from 5s to 24h"],
  [{ ...ON, "shoal.standby.interval": "" }, "from 5s to 24h"],
  [{ ...ON, "shoal.standby.failover": "yes" }, "manual or auto"],
  [{ ...ON, "shoal.standby.lease": "5s" }, "from 20s to 24h, or none"],
  [{ ...ON, "shoal.standby.max-age": "40s" }, "use at least 1m"],
  [{ ...ON, "shoal.standby.failover": "auto", "shoal.standby.lease": "none" }, "needs a lease"],
  [{ ...ON, "shoal.stateful.replace-after": "1m" }, "on empty volumes"],
  [{ ...ON, "shoal.stateful.on-node-removal": "reschedule" }, "on empty volumes"],
  [{ "shoal.standby.interval": "15s" }, "only to stateful services"],
  [{ "shoal.stateful": "true", "shoal.standby.failover": "auto" }, "add shoal.standby.interval"],
])("%j is refused", (labels, text) => {
  expect(standbyLabelsProblem(specOf(labels))).toContain(text);
});

test("data that no snapshot would have is refused", () => {
  const bind = { Type: "bind", Source: "/srv/db", Target: "/data" };
  expect(standbyLabelsProblem(specOf(ON, bind))).toContain("host directory /srv/db");
  expect(standbyLabelsProblem(specOf(ON, { ...bind, ReadOnly: true }))).toBeUndefined();
  const VolumeOptions = { DriverConfig: { Options: { o: "bind", device: "/srv/db" } } };
  const device = { Type: "volume", Source: "data", Target: "/data", VolumeOptions };
  expect(standbyLabelsProblem(specOf(ON, device))).toContain("mounts /srv/db");
});
