/** The JSON fields of the API and of the replicated state, as their types declare them, against the releases. */
import { beforeAll, describe, expect, test } from "bun:test";
import { join } from "node:path";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { LATEST_RELEASE } from "../../../scripts/build-commit.ts";
import { RECORDED } from "./recorded.ts";
import { readTypedFields, type TypedFields } from "./typed-fields.ts";

/**
 * Optional fields that are new since the latest release and need no feature level, because `apply` does not read them
 * and the cluster works while a released leader ignores them. Give the reason for each.
 */
const FIELDS_WITHOUT_LEVEL: readonly string[] = [];

let current: TypedFields;
beforeAll(async () => {
  current = await readTypedFields(join(import.meta.dir, "../../.."));
});

const missingFrom = (list: readonly string[], wanted: readonly string[]) =>
  wanted.filter((path) => !list.includes(path));

test.each(Object.entries(RECORDED.typedFields))("operation %s keeps its fields", (id, recorded) => {
  const { fields, bodyFields } =
    current.operations[id] ?? expect.unreachable(`No route declares ${id}`);
  expect(missingFrom(fields, recorded.fields)).toEqual([]);
  expect(missingFrom(bodyFields, recorded.bodyFields)).toEqual([]);
});

describe("the replicated state", () => {
  test("keeps the tables, fields and values that releases have stored", () => {
    expect(missingFrom(current.replicated, RECORDED.replicatedFields)).toEqual([]);
  });

  test("gains a table, field, value or action only together with a new feature level", () => {
    const added = missingFrom(
      [...RECORDED.replicatedFields, ...FIELDS_WITHOUT_LEVEL],
      current.replicated,
    );
    const { version, level } = LATEST_RELEASE;
    const hint = `Feature level ${level} was released in ${version} and is frozen: add level ${level + 1} in core/store/levels.ts, and write the new state only once the cluster has it`;
    expect(OWN_LEVEL > level ? [] : added, hint).toEqual([]);
  });
});
