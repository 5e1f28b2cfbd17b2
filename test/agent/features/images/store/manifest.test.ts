import { expect, test } from "bun:test";
import { parseConfig } from "../../../../../agent/features/images/store/manifest.ts";

function workOf(fields: object, layer = "1"): string {
  const rootfs = { diff_ids: [`sha256:${layer.repeat(64)}`] };
  const config = { os: "linux", architecture: "amd64", rootfs, ...fields };
  return parseConfig(Buffer.from(JSON.stringify(config))).workDigest;
}

test("an image's work is the same after a rebuild, whatever its labels", () => {
  const rebuilt = { created: "2027-01-01T00:00:00Z", config: { Labels: { project: "new" } } };
  expect(workOf(rebuilt)).toBe(workOf({}));
});

test("an image's work changes with its layers, command and variables", () => {
  const configs = [{ Entrypoint: ["a"] }, { Cmd: ["a"] }, { Env: ["A=1"] }];
  const all = [workOf({}), workOf({}, "2"), ...configs.map((config) => workOf({ config }))];
  expect(new Set(all).size).toBe(all.length);
});
