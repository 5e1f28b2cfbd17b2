import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { build, ENTRY_POINTS } from "../../scripts/build.ts";
import { run } from "../../scripts/lab/command.ts";

const workDir = mkdtempSync(join(tmpdir(), "shoal-build-"));
afterAll(() => rmSync(workDir, { recursive: true, force: true }));

test("build() produces one binary whose worker threads start from any directory, without the sources", async () => {
  const sourceDir = join(workDir, "source");
  mkdirSync(sourceDir);
  const write = (name: string, text: string) => writeFileSync(join(sourceDir, name), text);
  write(
    "main.ts",
    `import { Worker } from "node:worker_threads";
     const worker = new Worker(new URL("./echo-worker.ts", import.meta.url));
     worker.on("message", (text) => console.log(text, process.env.FROM_DOTENV ?? "no .env"));`,
  );
  write(
    "echo-worker.ts",
    `import { parentPort } from "node:worker_threads";
     import ssh2 from "ssh2";
     parentPort.postMessage("thread " + Object.keys(ssh2).length);`,
  );
  const outfile = join(workDir, "out", "program");
  const entryPoints = ["main.ts", "echo-worker.ts"].map((name) => join(sourceDir, name));
  const { sizeBytes } = await build({ outfile, entryPoints });
  expect(sizeBytes).toBeGreaterThan(50_000_000);
  expect(readdirSync(join(workDir, "out"))).toEqual(["program"]);

  rmSync(sourceDir, { recursive: true });
  const elsewhere = join(workDir, "elsewhere");
  mkdirSync(elsewhere);
  writeFileSync(join(elsewhere, ".env"), "FROM_DOTENV=read\n");
  expect(await run(["sh", "-c", 'cd "$1" && "$2"', "sh", elsewhere, outfile])).toBe(
    "thread 0 no .env",
  );
});

test("a binary continues its suspended functions after discarding its code and releasing its pages", async () => {
  const main = join(workDir, "release.ts");
  const pages = join(import.meta.dir, "../../agent/platform/host/binary-pages.ts");
  writeFileSync(
    main,
    `import { releaseBinaryPages } from "${pages}";
     async function* sums(total) {
       for (const step of [1, 2, 3]) {
         const before = total;
         Bun.shrink();
         await Bun.sleep(10);
         releaseBinaryPages();
         total += step;
         yield before + "+" + step + "=" + total;
       }
     }
     console.log((await Array.fromAsync(sums(10))).join(" "));
     // Large enough for the bundle to have whole pages.
     globalThis.padding = "${"x".repeat(1_000_000)}";
     const smaps = await Bun.file("/proc/self/smaps").text();
     const bundle = smaps.split(/^(?=\\w+-\\w+ )/m).find((entry) => entry.includes(process.execPath) && / dd /.test(entry));
     console.log(/Anonymous: +(\\d+)/.exec(bundle)[1], "kB of the bundle modified");`,
  );
  const outfile = join(workDir, "release", "program");
  await build({ outfile, entryPoints: [main] });
  expect(await run([outfile])).toBe("10+1=11 11+2=13 13+3=16\n0 kB of the bundle modified");
});

test("all entry points are in the same folder as main.ts, where the binary looks for them", () => {
  expect(ENTRY_POINTS[0]).toBe("agent/main.ts");
  for (const path of ENTRY_POINTS) expect(path).toMatch(/^agent\/[a-z-]+\.ts$/);
});
