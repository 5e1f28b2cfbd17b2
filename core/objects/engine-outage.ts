/**
 * Describes an outage in which a node's agent is running but its Docker Engine is not working. The agent reports the
 * outage in the node's description, and the leader sets the node's state to `unknown`: its running tasks keep receiving
 * traffic, but it gets no new tasks.
 */

export type EngineOutage = {
  /**
   * `unreachable`: the socket refuses connections. `unresponsive`: pings time out. `failing`: pings succeed, but the
   * engine cannot list its containers or networks. A newer agent may send other codes.
   */
  reason: string;
  /** The underlying error text, for display only. */
  detail: string;
};

/** Returns the Docker Engine outage in the node's latest description, or undefined if its engine is working. */
export function engineOutageOf(
  node: { description?: { engineOutage?: EngineOutage } } | undefined,
): EngineOutage | undefined {
  return node?.description?.engineOutage;
}

/** Formats an outage for the node's status message, logs and diagnoses. */
export function describeOutage({ reason, detail }: EngineOutage): string {
  return `Docker Engine is ${reason} (${detail})`;
}

/** Returns advice for the user on how to end a Docker Engine outage on this host. */
export function outageRemedy(host: string): string {
  return `start or restart Docker on ${host} (systemctl restart docker; journalctl -u docker shows why it failed)`;
}
