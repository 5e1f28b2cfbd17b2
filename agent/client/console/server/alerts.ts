/** The server's part of the alert and notification pages. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import {
  DESTINATIONS_PATH,
  type DestinationInfo,
  type DestinationTest,
  SILENCES_PATH,
} from "../../../specs/notifications.ts";
import type { AlertAction } from "../messages/alerts.ts";
import { action, type Area, nameField } from "./area.ts";

/** A request body that is passed on unchanged, because the manager validates it. */
const forwarded = z.record(z.string(), z.unknown());

function destinationPath(name: string): string {
  return `${DESTINATIONS_PATH}/${encodeURIComponent(name)}`;
}

export const ALERTS: Area<AlertAction> = {
  routes: (pages, api) => {
    pages.get("/silences", async (c) => c.json((await api.json(SILENCES_PATH)) as object));
    pages.get("/destinations", async (c) => c.json((await api.json(DESTINATIONS_PATH)) as object));
  },
  actions: {
    silence: action({ silence: forwarded }, async (api, { silence }) => {
      await api.json(SILENCES_PATH, { method: "POST", body: silence });
    }),
    unsilence: action({ id: nameField }, async (api, { id }) => {
      await api.json(`${SILENCES_PATH}/${encodeURIComponent(id)}`, { method: "DELETE" });
    }),
    "add-destination": action(
      { name: nameField, destination: forwarded },
      async (api, { name, destination }) => {
        // PUT would replace the destination, whose URL cannot be read back.
        const existing = (await api.json(DESTINATIONS_PATH)) as DestinationInfo[];
        if (existing.some((other) => other.name === name)) {
          throw new ClusterError(
            "invalid-argument",
            `Destination "${name}" already exists: remove it, or choose another name`,
          );
        }
        await api.json(destinationPath(name), { method: "PUT", body: destination });
      },
    ),
    "remove-destination": action({ name: nameField }, async (api, { name }) => {
      await api.json(destinationPath(name), { method: "DELETE" });
    }),
    "test-destination": action({ name: nameField }, async (api, { name }) => {
      const result = (await api.json(`${destinationPath(name)}/test`, {
        method: "POST",
      })) as DestinationTest;
      if (!result.isDelivered) {
        throw new ClusterError(
          "unavailable",
          `${result.sentBy} could not deliver the test: ${result.error ?? "no reason given"}`,
        );
      }
    }),
  },
};
