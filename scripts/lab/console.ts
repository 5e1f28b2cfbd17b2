/** Runs `shoal ui` and Chromium as a user would, and visits every page of the console. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Browser, Page } from "playwright-core";
import {
  accessibilityViolations,
  openPage,
  overflows,
  startBrowser,
  visit,
} from "../../test/agent/client/console/browser.ts";
import { HANG_MS } from "./command.ts";
import type { Lab } from "./lab.ts";

export const LAYOUTS = {
  light: { colorScheme: "light", width: 1_280, height: 800 },
  dark: { colorScheme: "dark", width: 1_280, height: 800 },
  narrow: { colorScheme: "light", width: 390, height: 800 },
} as const;
export type Layout = keyof typeof LAYOUTS;

export type OpenConsole = {
  page: Page;
  /** The browser's script errors, policy violations and failed requests so far. */
  problems: string[];
  close(): Promise<void>;
};

/** Starts Chromium in the network namespace of the lab's client, from which no route leaves the lab. */
export function startLabBrowser(lab: Lab): Promise<Browser> {
  const words = lab.client.enter(["chromium"]).map((word) => Bun.$.escape(word));
  const path = join(lab.dir, "chromium");
  writeFileSync(path, `#!/bin/sh\nexec ${words.join(" ")} "$@"\n`, { mode: 0o755 });
  return startBrowser(path);
}

/** Runs `command`, a `shoal ui` command line, and opens its link. @throws {Error} if it exits without a link. */
export async function openConsole(browser: Browser, command: string[]): Promise<OpenConsole> {
  const child = Bun.spawn(command, { stdin: "ignore", stdout: "pipe", stderr: "inherit" });
  const stop = async () => {
    child.kill();
    await child.exited;
  };
  try {
    const reader = child.stdout.pipeThrough(new TextDecoderStream()).getReader();
    let output = "";
    while (!output.includes("\n")) {
      const { value } = await reader.read();
      if (value === undefined) throw new Error(`shoal ui exited with code ${await child.exited}`);
      output += value;
    }
    const { page, problems } = await openPage(browser, output.split("\n")[0] ?? "");
    page.setDefaultTimeout(HANG_MS);
    return { page, problems, close: () => page.context().close().finally(stop) };
  } catch (error) {
    await stop();
    throw error;
  }
}

export async function setLayout(page: Page, layout: Layout): Promise<void> {
  const { colorScheme, width, height } = LAYOUTS[layout];
  await page.emulateMedia({ colorScheme });
  await page.setViewportSize({ width, height });
}

/**
 * Follows the console's links from the overview, and yields each address, such as `service/ID/logs`, while its page is
 * open. New pages and tabs are therefore found without a list. Of each kind of object, such as services, it visits the
 * first `objectsPerKind`.
 */
export async function* everyPage(page: Page, objectsPerKind: number): AsyncGenerator<string> {
  const addresses = new Set([""]);
  const objects = new Map<string, Set<string>>();
  for (const address of addresses) {
    await visit(page, address);
    const links = await page.evaluate<string[]>(
      `[...document.querySelectorAll('a[href^="#"]')].map((link) => link.hash.slice(1))`,
    );
    // The first tab has two addresses, and this page is one of them.
    const ownTab = await page.evaluate<string | undefined>(
      `document.querySelector("nav.tabs [aria-current]")?.hash.slice(1)`,
    );
    if (ownTab !== undefined && ownTab !== address) addresses.delete(ownTab);
    for (const link of links) {
      const [kind = "", id] = link.split("/");
      const ids = objects.get(kind) ?? new Set();
      if (id !== undefined && ids.size < objectsPerKind) objects.set(kind, ids.add(id));
      if (link !== ownTab && (id === undefined || ids.has(id))) addresses.add(link);
    }
    yield address;
  }
}

/** Returns the open page's accessibility violations and layout faults, and takes the browser's errors. */
export async function pageFaults({ page, problems }: OpenConsole): Promise<string[]> {
  return [
    ...(await accessibilityViolations(page)),
    ...((await overflows(page)) ? ["the page is wider than the window"] : []),
    ...((await page.locator("h1").innerText()) === "Page not found" ? ["broken link"] : []),
    ...problems.splice(0),
  ];
}
