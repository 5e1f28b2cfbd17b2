import type { NodeHost } from "./lifecycle/node-host.ts";

/** Logs an unexpected exception from a handler. */
export function reportBug({ options }: NodeHost, where: string, error: unknown): void {
  options.log.error(
    { where, err: textOf(error) },
    "Unexpected error while handling a request or event; this is probably a bug in shoal",
  );
}

export function textOf(error: unknown): string | undefined {
  return error instanceof Error ? error.stack : String(error);
}
