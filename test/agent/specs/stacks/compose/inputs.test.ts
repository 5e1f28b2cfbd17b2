import { expect, test } from "bun:test";
import { convertStack } from "../../../../../agent/specs/stacks/compose/inputs.ts";
import { numbered } from "../../../../fixtures/fuzz.ts";
import { base64, fileOf } from "./compose-of.ts";

test("a large env file whose values the specs show is stored whole", () => {
  const text = numbered(6_000, (index) => `NAME${index}=\${A:-d}$SET\n`);
  const files = [{ name: "a.yml", text: fileOf("env_file: a.env") }];
  const { inputs } = convertStack({
    stack: "s",
    files,
    env: {},
    contents: { "a.env": base64(text) },
  });
  expect(inputs.envFiles["a.env"] === text).toBe(true);
});

test.each(["before", "after"])(
  "the values in effect are stored %s many overridden ones",
  (place) => {
    const kept = numbered(3_000, (index) => `C${index}='e${index}'\n`);
    const overridden = numbered(3_000, (index) => `A=b # c${index}.\n`);
    const text = place === "before" ? kept + overridden : overridden + kept;
    const files = [{ name: "a.yml", text: fileOf("env_file: a.env") }];
    const contents = { "a.env": base64(text) };
    const { inputs } = convertStack({ stack: "s", files, env: {}, contents });
    expect(inputs.envFiles["a.env"]?.includes(kept)).toBe(true);
    expect(inputs.envFiles["a.env"]?.match(/c\d+/g)).toEqual(["c2999"]);
  },
);

function storedByProject(text: string): string | undefined {
  const files = [{ name: "a.yml", text: fileOf("env_file: a.env") }];
  const project = { Files: ["a.yml"], Profiles: [], Paths: {} };
  const contents = { "a.env": base64(text) };
  return convertStack({ stack: "s", files, env: {}, contents, project }).inputs.envFiles["a.env"];
}

test("values that the specs show only inside longer words are stored, however many there are", () => {
  const text = `A=a\n${numbered(6_000, (index) => `NAME${index}=\${A}part${index}\${A}\n`)}`;
  expect(storedByProject(text) === text).toBe(true);
});

test.each(['A="new"', "A='new'", "A=new", 'A="new # too"'])(
  "the comment after %s is not stored",
  (entry) => {
    expect(storedByProject(`${entry} # was hunter2\nB=b\n`)).toBe(`${entry}\nB=b\n`);
  },
);
