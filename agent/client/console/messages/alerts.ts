/** Messages of the alert and notification pages. */
import type { DestinationRequest, SilenceRequest } from "../../../specs/notifications.ts";

export type AlertAction =
  | { do: "silence"; silence: SilenceRequest }
  | { do: "unsilence"; id: string }
  | { do: "add-destination"; name: string; destination: DestinationRequest }
  | { do: "remove-destination"; name: string }
  | { do: "test-destination"; name: string };
