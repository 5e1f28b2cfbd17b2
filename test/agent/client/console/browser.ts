/** Chromium for tests of the console: Debian's, found on PATH. */
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";

/** Why no browser can be started here; undefined when one can. */
export function browserObstacle(): string | undefined {
  return Bun.which("chromium") === null ? "needs chromium: run scripts/setup.sh" : undefined;
}

/** `command`: what starts it; @default chromium itself. It talks to nobody but the pages' server. */
export function startBrowser(
  command: string = Bun.which("chromium") ?? "chromium",
): Promise<Browser> {
  return chromium.launch({
    executablePath: command,
    args: [
      "--disable-gpu",
      "--disable-quic",
      "--no-first-run",
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-sync",
    ],
  });
}

/** A page of its own, and what went wrong in it: a policy that was broken, an error of a program. */
export async function openPage(
  browser: Browser,
  link: string,
  options: BrowserContextOptions = {},
): Promise<{ page: Page; problems: string[] }> {
  const context = await browser.newContext(options);
  const page = await context.newPage();
  const problems: string[] = [];
  page.on("console", (message) => {
    if (message.type() === "error") problems.push(message.text());
  });
  page.on("pageerror", (error) => void problems.push(String(error)));
  await page.goto(link);
  await page.waitForSelector("h1");
  return { page, problems };
}
