import { expect, test } from "bun:test";
import { join } from "node:path";

const MODULE = join(import.meta.dir, "../../../../agent/client/cli/volumes/state-backups.ts");

test("a recovery gets the password from a pipe each time that it reads its keys", async () => {
  const script = `
    import { readKeys } from ${JSON.stringify(MODULE)};
    const read = () => readKeys({ repository: "/backups", passwordFile: "/dev/stdin" }).Password;
    console.log(read(), read());`;
  const shell = 'printf hunter2 | "$0" -e "$1"';
  const child = Bun.spawn(["sh", "-c", shell, process.execPath, script]);
  expect(await child.stdout.text()).toBe("hunter2 hunter2\n");
});
