/**
 * Takes a screenshot of every page of the web console in each layout, and reports accessibility violations, horizontal
 * overflow and browser errors. The last line is `N screenshots, N faults`, and the exit code is 1 if there are faults.
 */
import { mkdirSync } from "node:fs";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import type { Browser } from "playwright-core";
import { reasonOf } from "../core/errors.ts";
import { browserObstacle, startBrowser, visit } from "../test/agent/client/console/browser.ts";
import {
  everyPage,
  type Layout,
  LAYOUTS,
  openConsole,
  type OpenConsole,
  pageFaults,
  setLayout,
} from "./lab/console.ts";
import { deployGuestbook, formDemoCluster } from "./lab/demo.ts";
import { createLab, type Lab } from "./lab/lab.ts";

const USAGE = `Usage: bun scripts/screenshots.ts [--socket PATH] [--out DIR] [--objects N] [--only TEXT] [--readme]
  --socket PATH   a manager's API socket (default: start a lab with the demo application; needs root and dist/shoal)
  --out DIR       the directory for the PNG files (default: dist/screenshots)
  --objects N     how many services, nodes and other objects of each kind to visit, 1 to 99 (default: 2)
  --only TEXT     photograph only the pages whose file name contains TEXT, such as service-guestbook_web
  --readme        write only the README's screenshot`;
const USAGE_REFRESH_MS = 25_000;
const ROOT = join(import.meta.dir, "..");
const README_IMAGE = join(ROOT, "agent/client/console/screenshot.png");
/** Charts and logs arrive after a page has loaded, and the first reading of resource usage takes a second. */
const SETTLE_MS = 1_200;

function usageError(message: string): never {
  console.error(`${message}\n${USAGE}`);
  process.exit(2);
}

function parseFlags() {
  try {
    return parseArgs({
      options: {
        socket: { type: "string" },
        out: { type: "string", default: join(ROOT, "dist/screenshots") },
        objects: { type: "string", default: "2" },
        only: { type: "string", default: "" },
        readme: { type: "boolean", default: false },
        help: { type: "boolean", default: false },
      },
    }).values;
  } catch (error) {
    return usageError(reasonOf(error));
  }
}

const flags = parseFlags();
if (flags.help) {
  console.log(USAGE);
  process.exit(0);
}
if (!/^[1-9]\d?$/.test(flags.objects)) usageError(`Invalid --objects "${flags.objects}"`);

/** Deploys the demo application and gives it some history. Returns a manager's socket. */
async function fillLab(lab: Lab): Promise<string> {
  await formDemoCluster(lab, "manager", "manager");
  const guestbook = await deployGuestbook(lab);
  await guestbook.add("Hello");
  await lab.host(1).docker("service", "update", "--detach", "--force", "guestbook_digest");
  await lab.host(1).docker("service", "scale", "guestbook_web=3");
  await lab.host(1).run(["shoal", "volume", "backup", "guestbook_db"]);
  return lab.host(1).agentSocket();
}

/** Returns the number of faults. */
async function photographAll(ui: OpenConsole, dir: string): Promise<number> {
  const { page } = ui;
  mkdirSync(dir, { recursive: true });
  let count = 0;
  let faultCount = 0;
  for await (const address of everyPage(page, Number(flags.objects))) {
    const [kind, id, ...rest] = address.split("/");
    const title = id === undefined ? [] : [await page.locator("h1").innerText()];
    const name = [kind || "overview", ...title, ...rest].join("-").replaceAll(/[^\w.-]+/g, "-");
    if (!name.includes(flags.only)) continue;
    await page.waitForTimeout(SETTLE_MS);
    for (const layout of Object.keys(LAYOUTS) as Layout[]) {
      await setLayout(page, layout);
      const file = `${name}.${layout}.png`;
      await page.screenshot({ path: join(dir, file), fullPage: true, animations: "disabled" });
      count += 1;
      for (const fault of await pageFaults(ui)) {
        console.log(`${file}: ${fault}`);
        faultCount += 1;
      }
    }
    await setLayout(page, "light");
  }
  console.log(`Wrote ${dir}\n${count} screenshots, ${faultCount} faults`);
  return faultCount;
}

async function photographOverview({ page }: OpenConsole): Promise<void> {
  await visit(page, "");
  // The first reading of the CPU usage includes the start of the browser.
  await page.waitForTimeout(USAGE_REFRESH_MS);
  const { length } = await page.screenshot({ path: README_IMAGE, animations: "disabled" });
  console.log(`Wrote ${README_IMAGE} (${Math.round(length / 1_000)} kB)`);
}

const obstacle = browserObstacle();
if (obstacle !== undefined) usageError(`Cannot start a browser: this script ${obstacle}`);

let lab: Lab | undefined;
let browser: Browser | undefined;
let ui: OpenConsole | undefined;
async function cleanUp(): Promise<void> {
  await ui?.close().catch(() => undefined);
  await browser?.close();
  await lab?.down();
}
for (const signal of ["SIGINT", "SIGTERM"] as const)
  process.on(signal, () => void cleanUp().finally(() => process.exit(130)));
try {
  const socket = flags.socket ?? (await fillLab((lab = await createLab({ agents: true }))));
  browser = await startBrowser("chromium");
  // The console runs from the sources, so that a change to a page needs no build.
  const shoal = [process.execPath, join(ROOT, "agent/main.ts")];
  ui = await openConsole(browser, [...shoal, "ui", "--socket", socket]);
  await setLayout(ui.page, "light");
  if (flags.readme) await photographOverview(ui);
  else if ((await photographAll(ui, resolve(flags.out))) > 0) process.exitCode = 1;
} catch (error) {
  console.error(reasonOf(error));
  process.exitCode = 1;
} finally {
  await cleanUp();
}
