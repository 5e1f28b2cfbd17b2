/** The API types of notification destinations and silences. This file has no imports, because the console loads it. */

export const DESTINATION_TYPES = ["webhook", "slack", "ntfy", "alertmanager", "heartbeat"] as const;
export type DestinationType = (typeof DESTINATION_TYPES)[number];

export const DESTINATIONS_PATH = "/shoal/v1/destinations";
export const SILENCES_PATH = "/shoal/v1/silences";

/** The body of PUT /shoal/v1/destinations/:name. It replaces all settings. */
export type DestinationRequest = {
  type: DestinationType;
  /** May contain `user:password@`. For ntfy, the topic's URL; for Alertmanager, its base URL. */
  url: string;
  /** Sent as `Authorization: Bearer`. */
  token?: string;
  headers?: Record<string, string>;
  /** PEM certificates of a private CA. They replace the system's CAs. */
  ca?: string;
  /** Not for heartbeats. The default is `warning`. */
  minSeverity?: "critical" | "warning";
  /** Not for heartbeats. Only alerts that affect these stacks are sent. */
  stacks?: string[];
  /** Only for heartbeats. The default is 60. */
  intervalSeconds?: number;
};

/** An item of GET /shoal/v1/destinations, and the response of PUT. It never contains the URL or credentials. */
export type DestinationInfo = {
  name: string;
  type: DestinationType;
  minSeverity?: "critical" | "warning";
  stacks?: string[];
  intervalSeconds?: number;
  createdAtMs: number;
  /** The result of the last request. `unused` means that there has been none. */
  state: "ok" | "failing" | "unused";
  lastDeliveryAtMs?: number;
  lastError?: { atMs: number; message: string };
};

/** The response of POST /shoal/v1/destinations/:name/test. A failed delivery also has status 200. */
export type DestinationTest = {
  name: string;
  isDelivered: boolean;
  error?: string;
  /** The name of the manager that sent the request. */
  sentBy: string;
};

/** An alert must match every field that is set. */
export type SilenceMatch = {
  alertId?: string;
  kind?: string;
  /** Name or ID. */
  node?: string;
  /** Name or ID. */
  service?: string;
  stack?: string;
};

/** The body of POST /shoal/v1/silences. It needs at least one field of `SilenceMatch`. */
export type SilenceRequest = SilenceMatch & { durationSeconds: number; comment?: string };

/** An item of GET /shoal/v1/silences, and the response of POST and DELETE. */
export type SilenceInfo = SilenceMatch & {
  id: string;
  comment?: string;
  author?: string;
  createdAtMs: number;
  endsAtMs: number;
};
