/**
 * A node whose agent runs while its Docker Engine is down. The agent reports the outage in its description, and the
 * leader gives the node the state `unknown`: its running tasks keep their traffic, and it gets no new tasks.
 */

export type EngineOutage = {
  /**
   * `unreachable`: the socket refuses connections. `unresponsive`: pings time out. `failing`: pings succeed, but the
   * engine cannot list its containers or networks. A newer agent may send other codes.
   */
  reason: string;
  /** For display only. */
  detail: string;
};

/** Returns the outage that the node reported last. */
export function engineOutageOf(
  node: { description?: { engineOutage?: EngineOutage } } | undefined,
): EngineOutage | undefined {
  return node?.description?.engineOutage;
}

/** Formats an outage for the node's status message, logs and diagnoses. */
export function describeOutage({ reason, detail }: EngineOutage): string {
  return `Docker Engine is ${reason} (${detail})`;
}

/** Tells the user how to end an outage. */
export function outageRemedy(host: string): string {
  return `start or restart Docker on ${host} (systemctl restart docker; journalctl -u docker shows why it failed)`;
}
