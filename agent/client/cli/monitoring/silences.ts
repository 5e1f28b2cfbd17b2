/** `shoal alerts silence`, `silences` and `unsilence`. */
import { fullNameOf } from "../common/endpoint-options.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { describeMatch } from "../../../../core/objects/notification.ts";
import { type SilenceInfo, SILENCES_PATH } from "../../../specs/notifications.ts";
import type { ApiClient } from "../../api-client.ts";
import { parseSeconds } from "../common/duration.ts";
import { type JsonFlag, print, printJson } from "../common/print.ts";
import { table, timeText } from "../common/table.ts";

const SHORT_ID_LENGTH = 12;

const shortId = ({ id }: SilenceInfo) => id.slice(0, SHORT_ID_LENGTH);
const endOf = ({ endsAtMs }: SilenceInfo) => timeText(new Date(endsAtMs).toISOString());

export type SilenceFlags = JsonFlag & {
  kind?: string;
  node?: string;
  service?: string;
  stack?: string;
  duration: string;
  comment?: string;
};

export async function addSilence(
  api: ApiClient,
  alertId: string | undefined,
  { kind, node, service: ref, stack, duration, comment, json }: SilenceFlags,
): Promise<void> {
  const durationSeconds = parseSeconds("--duration", duration);
  const service = ref === undefined ? ref : await fullNameOf(api, ref);
  const body = { alertId, kind, node, service, stack, durationSeconds, comment };
  const silence = (await api.json(SILENCES_PATH, { method: "POST", body })) as SilenceInfo;
  if (json) return printJson(silence);
  print(`Added silence ${shortId(silence)} for ${describeMatch(silence)}, until ${endOf(silence)}`);
}

export async function listSilences(api: ApiClient, { json }: JsonFlag): Promise<void> {
  const silences = (await api.json(SILENCES_PATH)) as SilenceInfo[];
  if (json) return printJson(silences);
  const rows = silences.map((silence) => [
    shortId(silence),
    describeMatch(silence),
    endOf(silence),
    silence.author ?? "-",
    silence.comment ?? "",
  ]);
  print(table(["ID", "MATCHES", "ENDS", "AUTHOR", "COMMENT"], rows));
}

export async function removeSilence(api: ApiClient, id: string, { json }: JsonFlag): Promise<void> {
  if (!/^\w+$/.test(id)) {
    throw new ClusterError(
      "invalid-argument",
      `"${id}" is not the ID of a silence: see "shoal alerts silences"`,
    );
  }
  const removed = (await api.json(`${SILENCES_PATH}/${id}`, { method: "DELETE" })) as SilenceInfo;
  if (json) return printJson(removed);
  print(`Removed silence ${shortId(removed)} for ${describeMatch(removed)}`);
}
