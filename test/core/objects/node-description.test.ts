import { describe, expect, test } from "bun:test";
import type { NodeDescription } from "../../../core/objects/node.ts";
import { boundDescription, DESCRIPTION_BYTES_MAX } from "../../../core/objects/node-description.ts";
import { DESCRIPTION } from "../store/objects.ts";

const withLabels = (Labels: Record<string, string>, set: Partial<NodeDescription> = {}) => ({
  ...DESCRIPTION,
  ...set,
  Engine: { ...DESCRIPTION.Engine, Labels },
});
const bytesOf = (value: unknown) => Buffer.byteLength(JSON.stringify(value));

describe("boundDescription()", () => {
  test("leaves a description within the limit unchanged", () => {
    const description = withLabels({ zone: "a", text: "x".repeat(60_000) });
    expect(boundDescription(description)).toBe(description);
  });

  test("drops the longest labels and reports how many", () => {
    const long = Array.from({ length: 20 }, (_, i) => [`long${i}`, "ü".repeat(4_000)]);
    const { Engine, cut } = boundDescription(
      withLabels({ ...Object.fromEntries(long), zone: "a", disk: "ssd" }),
    );
    expect(Engine.Labels).toMatchObject({ zone: "a", disk: "ssd" });
    expect(Object.keys(Engine.Labels ?? {}).length).toBe(10);
    expect(cut).toStartWith("12 of 22 engine labels were omitted");
  });

  test("drops labels before plugins and resources", () => {
    const names = Array.from({ length: 3_000 }, (_, i) => `plugin-${i}`);
    const GenericResources = names.map((Value) => ({ NamedResourceSpec: { Kind: "gpu", Value } }));
    const bounded = boundDescription({
      ...DESCRIPTION,
      Resources: { ...DESCRIPTION.Resources, GenericResources: GenericResources.slice(0, 200) },
      Engine: {
        EngineVersion: "28",
        Labels: Object.fromEntries(names.map((name) => [name, name])),
        Plugins: names.slice(0, 100).map((Name) => ({ Type: "Volume", Name })),
      },
    });
    expect(bounded.Resources.GenericResources).toHaveLength(200);
    expect(bounded.Engine.Plugins).toHaveLength(100);
    expect(bounded.cut).toMatch(/^\d+ of 3000 engine labels/);
  });

  test("never exceeds the limit and is idempotent", () => {
    for (const count of [100, 3_000, 60_000]) {
      const labels = Array.from({ length: count }, (_, i) => [`l${i}`, "x".repeat(900)]);
      const once = boundDescription(withLabels(Object.fromEntries(labels)));
      expect(bytesOf(once)).toBeLessThanOrEqual(DESCRIPTION_BYTES_MAX);
      expect(boundDescription(once)).toBe(once);
    }
  });
});
