import { expect, test } from "bun:test";
import type { ContainerBody } from "../../../../agent/runtime/reconciler/container-spec.ts";
import { limitLog } from "../../../../agent/runtime/reconciler/log-limit.ts";

const log = (Type: string, Config: Record<string, string> = {}) => ({ Type, Config });

test.each([
  [log("json-file"), log("", { tag: "a" }), "20m"],
  [log("json-file"), log("json-file", { "max-size": "1g" }), "1g"],
  [log("json-file", { "max-size": "1g" }), log("json-file"), undefined],
  [log("journald"), log("", { tag: "a" }), undefined],
  [log("journald"), log("json-file"), "20m"],
])("with the engine's %j, a project's %j gets the size %p", async (engine, LogConfig, size) => {
  const docker = {
    createContainer: async () => "probe",
    removeContainer: async () => {},
    inspectContainer: async () => ({ HostConfig: { LogConfig: engine } }),
  } as unknown as Parameters<typeof limitLog>[0];
  const body = { Image: "a", HostConfig: { LogConfig } } as ContainerBody;
  await limitLog(docker, body);
  expect(body.HostConfig.LogConfig?.Config["max-size"]).toBe(size);
});

test("a probe that was pruned is repeated, and is not taken for another log driver", async () => {
  const containers = [undefined, { HostConfig: { LogConfig: log("json-file") } }];
  const docker = {
    createContainer: async () => "probe",
    removeContainer: async () => {},
    inspectContainer: async () => containers.shift(),
  } as unknown as Parameters<typeof limitLog>[0];
  const body = { Image: "a", HostConfig: {} } as ContainerBody;
  await expect(limitLog(docker, body)).rejects.toMatchObject({ code: "failed-precondition" });
  await limitLog(docker, body);
  expect(body.HostConfig.LogConfig?.Config["max-size"]).toBe("20m");
});
