/** Starts Debian's Chromium from PATH for the console tests. */
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";

/** Returns the reason why no browser can be started, or undefined. */
export function browserObstacle(): string | undefined {
  return Bun.which("chromium") === null ? "needs chromium: run scripts/setup.sh" : undefined;
}

/** Launches `command` (default: chromium) with its background network traffic disabled. */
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

/** Opens a page in a new context, and collects its policy violations and script errors. */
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
