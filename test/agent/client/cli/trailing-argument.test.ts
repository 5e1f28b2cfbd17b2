import { expect, test } from "bun:test";
import { lastWord } from "../../../../agent/client/cli/trailing-argument.ts";

test("takes the missing argument from the end of a variadic option", () => {
  const files = ["a.yaml", "b.yaml", "shop"];
  expect(lastWord(undefined, files, "name")).toBe("shop");
  expect(files).toEqual(["a.yaml", "b.yaml"]);
  expect(lastWord("shop", files, "name")).toBe("shop");
  expect(files).toEqual(["a.yaml", "b.yaml"]);
  expect(() => lastWord(undefined, ["a.yaml"], "name")).toThrow("missing required argument 'name'");
});
