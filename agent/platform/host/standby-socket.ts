/**
 * The standby socket takes the path of the API socket while no agent listens there. systemd owns it and starts a proxy
 * on demand (units.ts). It does not exist on hosts without systemd.
 */
import { linkSync, renameSync, rmSync, statSync } from "node:fs";
import { dirname, join } from "node:path";

export function standbySocketOf(apiSocket: string): string {
  return join(dirname(apiSocket), "standby.sock");
}

/** Returns true if the API socket's path currently leads to the standby socket instead of an agent. */
export function isOnStandby(apiSocket: string): boolean {
  const [api, standby] = [apiSocket, standbySocketOf(apiSocket)].map((path) =>
    statSync(path, { throwIfNoEntry: false }),
  );
  return api !== undefined && api.ino === standby?.ino;
}

/** Atomically points the API socket's path at the standby socket. Removes the path if there is no standby socket. */
export function switchToStandby(apiSocket: string): void {
  const standby = standbySocketOf(apiSocket);
  if (statSync(standby, { throwIfNoEntry: false }) === undefined) {
    rmSync(apiSocket, { force: true });
    return;
  }
  const link = `${apiSocket}.${process.pid}`;
  linkSync(standby, link);
  renameSync(link, apiSocket);
  // rename(2) keeps the source if both paths already are the same file.
  rmSync(link, { force: true });
}

/** Removes the standby socket before a version without it starts. Such an agent would find its socket in use. */
export function removeStandby(apiSocket: string): void {
  if (isOnStandby(apiSocket)) rmSync(apiSocket);
  rmSync(standbySocketOf(apiSocket), { force: true });
}
