import { expect, test } from "bun:test";
import type { Restic } from "../../../../../agent/features/volumes/backups/restic.ts";
import { restoreFiles } from "../../../../../agent/features/volumes/backups/restore-files.ts";
import { ClusterError, reasonOf } from "../../../../../core/errors.ts";

const error = (message: string) =>
  JSON.stringify({ message_type: "error", error: { message }, during: "restore", item: "/f" });
const refused = (name: string) => error(`xattr.LSet /restore/f ${name}: operation not permitted`);
const total = (count: number) =>
  JSON.stringify({ message_type: "exit_error", message: `Fatal: There were ${count} errors\n` });

/** Restores with a restic that prints the given lines in each pass, and fails if there are any. */
async function restore(linesOf: (pass: number) => string[] | undefined) {
  const excluded: string[][] = [];
  const restic: Restic = {
    shell: async () => "",
    failure: ({ stderr }) => new ClusterError("docker", stderr),
    run: async (args, { consumeErrorLine } = {}) => {
      const lines = linesOf(excluded.length) ?? [];
      excluded.push(args.flatMap((arg) => /^--exclude-xattr=(.*)/.exec(arg)?.[1] ?? []));
      const stderr = lines.filter((line) => !consumeErrorLine?.(line)).join("\n");
      return { code: lines.length === 0 ? 0 : 1, stdout: Buffer.alloc(0), stderr };
    },
  };
  const result = await restoreFiles(restic, ["latest"], () => {}).catch(reasonOf);
  return { result, excluded };
}

test("a restore without errors runs once", async () => {
  expect(await restore(() => [])).toEqual({ result: {}, excluded: [[]] });
});

test("attributes that cannot be set or removed are left out of the next pass", async () => {
  const removal = error("xattr.LRemove /restore/a b security.selinux: permission denied");
  const passes = [
    [refused("security.NTACL"), total(1)],
    [removal, total(1)],
  ];
  expect(await restore((pass) => passes[pass])).toEqual({
    result: { warning: expect.stringContaining("attributes security.NTACL, security.selinux") },
    excluded: [[], ["security.NTACL"], ["security.NTACL", "security.selinux"]],
  });
});

test("shoal's own attributes are all left out at once, without a warning", async () => {
  const removal = error("xattr.LRemove /restore/a trusted.shoal.1x7fg: operation not permitted");
  expect(await restore((pass) => (pass === 0 ? [removal, total(1)] : []))).toEqual({
    result: {},
    excluded: [[], ["trusted.shoal.*"]],
  });
});

test.each([
  ["beside an attribute's", [[refused("security.a"), error("ciphertext is damaged"), total(2)]]],
  [
    "that an attribute's has hidden",
    [
      [refused("security.a"), total(1)],
      [error("damaged"), total(1)],
    ],
  ],
  ["that ends restic", [[refused("security.a"), "Fatal: damaged"]]],
  ["about a file named like one", [[error('damaged: /"message":"xattr.LSet'), total(1)]]],
])("an error %s fails the restore", async (_title, passes) => {
  expect((await restore((pass) => passes[pass])).result).toContain("damaged");
});

const OLD = "ignoring error for /f: xattr.LSet /restore/f security.a: operation not permitted";
test.each([
  [
    "restic 0.17",
    2,
    (pass: number) => (pass ? ["unknown flag: --exclude-xattr"] : [OLD, total(1)]),
  ],
  ["an unusual name", 1, () => [refused("user.a*"), total(1)]],
  ["ever more names", 4, (pass: number) => [refused(`security.${pass}`), total(1)]],
])("with %s, the passes end, and the warning says so", async (_title, passCount, linesOf) => {
  const { result, excluded } = await restore(linesOf);
  expect(result).toEqual({ warning: expect.stringContaining("may also lack") });
  expect(excluded).toHaveLength(passCount);
});
