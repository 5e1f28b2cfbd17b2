/**
 * A Compose project with nginx, PostgreSQL, a migration and a web application, deployed with default settings by a
 * stack-scoped deployer. Hosts 1 to 3 form the cluster, and host 4 is the client with its own engine.
 */
import { beforeAll, expect, test } from "bun:test";
import { appendFileSync, cpSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { listenWithTls } from "../support/api-listener.ts";
import { buildArtifact, importImage } from "../support/apps/images.ts";
import { describeLab, formSwarm, type Lab } from "../support/lab.ts";

let lab: Lab;
let dir = "";
let asDeployer: string[] = [];

async function shoal(code: number, ...args: string[]): Promise<string> {
  const command = ["env", "-C", dir, ...asDeployer, DEFAULT_BINARY, ...args];
  const result = await lab.host(4).tryRun(command, { timeoutMs: 900_000 });
  expect(result.code, result.stdout + result.stderr).toBe(code);
  return result.stdout + result.stderr;
}
const get = (path: string, ...args: string[]) =>
  lab.client.run([
    "curl",
    "-fsS",
    "-m",
    "30",
    ...args,
    `http://${lab.host(2).address}:8080${path}`,
  ]);
const edit = (file: string, from: string, to: string) =>
  writeFileSync(join(dir, file), readFileSync(join(dir, file), "utf8").replace(from, to));
const databaseTasks = () => lab.host(1).docker("service", "ps", "-q", "guestbook_db");

describeLab("deploying a real application", { hosts: 4, isFullOnly: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    dir = join(lab.dir, "guestbook");
    cpSync(join(import.meta.dir, "../support/apps/guestbook"), dir, { recursive: true });
    writeFileSync(join(dir, ".env"), "DB_PASSWORD=example # for tests only\n");
    const [credentials] = await Promise.all([
      listenWithTls(lab.host(1), join(lab.dir, "api")),
      buildArtifact("debian").then(({ path }) => importImage(lab.host(4), path, ["debian"])),
      lab.host(2).startAgent(),
      lab.host(3).startAgent(),
    ]);
    await formSwarm(lab, "worker", "worker");
    asDeployer = await credentials("ci", "--role=deployer", "--stack=guestbook");
  });

  test("the first deployment serves the project's files and stores entries", async () => {
    await shoal(0, "deploy", "--yes");
    expect(await get("/")).toBe("<h1>Guestbook</h1>");
    expect(await get("/entries", "-d", "hello")).toBe("one: hello");
  });

  test("changed code and pages roll out, and the database keeps running", async () => {
    const before = await databaseTasks();
    edit("app/server.ts", '"one"', '"two"');
    edit("site/index.html", "Guestbook", "Visitors");
    await shoal(0, "deploy", "--yes");
    expect(await get("/")).toBe("<h1>Visitors</h1>");
    expect(await get("/entries")).toBe("two: hello");
    expect(await databaseTasks()).toBe(before);
  });

  test("a failed migration prints PostgreSQL's error and restores every service", async () => {
    edit("app/server.ts", '"two"', '"three"');
    edit("site/index.html", "Visitors", "Broken");
    appendFileSync(
      join(dir, "app/schema.sql"),
      "ALTER TABLE missing ADD IF NOT EXISTS name text;\n",
    );
    expect(await shoal(1, "deploy", "--yes")).toContain('relation "missing" does not exist');
    expect(await get("/")).toBe("<h1>Visitors</h1>");
    expect(await get("/entries")).toBe("two: hello");
  });

  test("the corrected version goes out as a canary, and is promoted", async () => {
    edit("app/schema.sql", "TABLE missing", "TABLE entries");
    await shoal(0, "deploy", "--yes", "--canary", "1");
    const responses = await Promise.all(Array.from({ length: 40 }, () => get("/entries")));
    expect(new Set(responses)).toEqual(new Set(["two: hello", "three: hello"]));
    await shoal(0, "stack", "promote", "guestbook");
    expect(await get("/entries")).toBe("three: hello");
  });

  test("a changed database setting restarts PostgreSQL on its data", async () => {
    edit("start-db.sh", "16MB", "24MB");
    await shoal(0, "deploy", "--yes");
    expect(await get("/entries")).toBe("three: hello");
    expect(await shoal(0, "stack", "logs", "guestbook", "db")).toContain(
      "ready to accept connections",
    );
  });
});
