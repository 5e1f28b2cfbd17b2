/** `shoal ui`: serves the console to this machine's browser until it is ended. */
import { ClusterError } from "../../../core/errors.ts";
import type { ClusterApi } from "../api-client.ts";
import { startConsole } from "../console/serve.ts";
import { print } from "./print.ts";

export type UiFlags = { readOnly?: boolean; port: string };

/** @throws {ClusterError} invalid-argument for a port that is none; unavailable when there is no cluster to show. */
export async function runConsole(api: ClusterApi, flags: UiFlags): Promise<void> {
  const port = Number(flags.port);
  if (!/^\d{1,5}$/.test(flags.port) || port > 65_535) {
    throw new ClusterError(
      "invalid-argument",
      `Cannot use port "${flags.port}": give a number up to 65535, 0 for any free one`,
    );
  }
  // Says why there is nothing to see, before a browser is opened for it.
  await api.json("/shoal/v1/picture");
  const shown = await startConsole({ api, port, isReadOnly: flags.readOnly ?? false });
  print(shown.link());
  print(
    "The link opens the console once, on this machine. Press Enter for another, Ctrl-C to end.",
  );
  process.stdin.on("data", () => print(shown.link()));
  // Started without a terminal it goes on all the same.
  process.stdin.on("error", () => undefined);
}
