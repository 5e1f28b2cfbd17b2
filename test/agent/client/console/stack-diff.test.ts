import { expect, test } from "bun:test";
import type { StackEdit, StackSource } from "../../../../agent/client/console/messages/stacks.ts";
import { diffEdit, planOf } from "../../../../agent/client/console/server/stack-diff.ts";
import {
  uploadedText,
  uploadedVariables,
} from "../../../../agent/client/console/server/stack-editor.ts";

const sourceOf = (text: string): StackSource => ({
  hasInputs: true,
  isProject: false,
  files: [{ name: "a.yaml", text }],
  variables: [{ name: "PASSWORD", isSecret: true }],
  references: [{ name: "key", kind: "secret" }],
  secrets: [],
  built: [],
  profiles: [],
});
const diff = (from: string, text: string, edit: Partial<StackEdit> = {}) =>
  diffEdit(sourceOf(from), {
    files: [{ name: "a.yaml", text }],
    variables: {},
    unset: [],
    contents: {},
    rollsBack: false,
    ...edit,
  });
const lines = (count: number, prefix = "") =>
  Array.from({ length: count }, (_, index) => `${prefix}${index + 1}\n`).join("");

test("a diff numbers the changed lines, and leaves out distant ones", () => {
  const [file] = diff(lines(30), lines(30).replace("2\n", "").replace("29\n", "x\n")).files;
  expect(file?.lines.filter(({ type }) => type !== "same")).toEqual([
    { type: "removed", text: "2", before: 2 },
    { type: "gap", text: "" },
    { type: "removed", text: "29", before: 29 },
    { type: "added", text: "x", after: 28 },
  ]);
});

test.each([
  ["too many changed lines", lines(50_000), lines(50_000, "x"), "too many lines"],
  ["other line endings", "a\nb", "a\r\nb\r\n", "Only line endings"],
])("a file with %s gets a note instead of lines", (_, from, to, note) => {
  expect(diff(from, to).files).toEqual([
    { name: "a.yaml", note: expect.stringContaining(note), lines: [] },
  ]);
});

test("a diff repeats neither a new secret nor a new file, which may be a secret", () => {
  const contents = { key: btoa("hush"), added: btoa("hush") };
  const result = diff("", "", { variables: { PASSWORD: "hush" }, contents });
  expect(result.files.map(({ name }) => name)).toEqual(["key", "added"]);
  expect(result.variables.map(({ name }) => name)).toEqual(["PASSWORD"]);
  expect(JSON.stringify(result)).not.toContain("hush");
});

test("a plan pairs the old and the new value of each environment variable", () => {
  const Path = "TaskTemplate.ContainerSpec.Env";
  const Fields = [
    { Path, From: "A=1" },
    { Path, From: "B=x=y" },
    { Path, To: "B=" },
    { Path, To: "C" },
  ];
  const Changes = [{ Kind: "service", Name: "web", Action: "update" as const, Fields }];
  const response = { Revision: 2, IsChange: true, Token: "t", Warnings: [], Changes };
  expect(planOf(response, { files: [], variables: [] }).changes[0]?.fields).toEqual([
    { name: "Env A", before: '"1"', after: undefined },
    { name: "Env B", before: '"x=y"', after: '""' },
    { name: "Env C", before: undefined, after: "(no value)" },
  ]);
});

test("an upload is decoded like a file of the CLI, without the console's own environment", () => {
  const upload = (data: Buffer) => ({ name: "x", base64: data.toBase64() });
  expect(uploadedVariables(upload(Buffer.from("\ufeffA=é$PATH\r\nPATH\r\n", "utf16le")))).toEqual({
    variables: { A: "é" },
    warnings: [expect.stringContaining("PATH is not set")],
  });
  for (const data of [Buffer.from("é", "latin1"), Buffer.from("a: b", "utf16le")])
    expect(() => uploadedText(upload(data))).toThrow("save it as UTF-8");
});
