import { expect, test } from "bun:test";
import { takeTrailingArgument } from "../../../../../agent/client/cli/common/trailing-argument.ts";

test("takes the missing argument from the end of a variadic option", () => {
  const files = ["a.yaml", "b.yaml", "shop"];
  expect(takeTrailingArgument(undefined, files, "name")).toBe("shop");
  expect(files).toEqual(["a.yaml", "b.yaml"]);
  expect(takeTrailingArgument("shop", files, "name")).toBe("shop");
  expect(files).toEqual(["a.yaml", "b.yaml"]);
  expect(() => takeTrailingArgument(undefined, ["a.yaml"], "name")).toThrow(
    "missing required argument 'name'",
  );
});
