/** `shoal ingress zone`. */
import { refusal } from "../../../../core/errors.ts";
import type {
  ZoneAddition,
  ZoneInfo,
  ZoneRequest,
} from "../../../features/ingress/certificates/zone-admin.ts";
import type { ApiClient } from "../../api-client.ts";
import { INGRESS_PATH } from "../../ingress-api.ts";
import { print, printError, printJson } from "../common/print.ts";
import { table } from "../common/table.ts";
import { readCredentials } from "./credentials-file.ts";
import { type CertFlags, followOrders } from "./ingress-certs.ts";

const PATH = `${INGRESS_PATH}/zones`;

type AddFlags = { provider: string; credentialsFile: string; resolver?: string[]; image?: string };

export async function addZone(
  api: ApiClient,
  Name: string,
  flags: CertFlags & AddFlags,
): Promise<void> {
  const { provider: Provider, image: Image, resolver: Resolvers } = flags;
  const Credentials = readCredentials("--credentials-file", flags.credentialsFile);
  const body: ZoneRequest = { Name, Provider, Credentials, Image, Resolvers };
  const zone = (await api.json(PATH, { method: "POST", body })) as ZoneAddition;
  if (!flags.json) {
    for (const warning of zone.Warnings) printError(`Warning: ${warning}`);
    print(`Saved zone ${zone.Name}`);
  }
  const requireSettings = async () => {
    const zones = (await api.json(PATH)) as ZoneInfo[];
    if (zones.some(({ Revision }) => Revision === zone.Revision)) return;
    throw refusal(
      `Cannot test zone ${zone.Name}: another command has changed or removed it meanwhile; see "shoal ingress zone ls"`,
    );
  };
  await followOrders(
    api,
    new Set(zone.IsOrdered ? [`*.${zone.Name}`] : []),
    flags,
    zone,
    requireSettings,
  );
}

export async function listZones(api: ApiClient, { json }: CertFlags): Promise<void> {
  const zones = (await api.json(PATH)) as ZoneInfo[];
  if (json) return printJson(zones);
  const rows = zones.map((it) => [it.Name, it.Provider, it.Resolvers.join(", ") || "-", it.Image]);
  print(table(["ZONE", "PROVIDER", "RESOLVERS", "IMAGE"], rows));
}

export async function removeZone(
  api: ApiClient,
  name: string,
  { force, json }: CertFlags,
): Promise<void> {
  const query = new URLSearchParams({ name, force: String(force === true) }).toString();
  const zone = (await api.json(`${PATH}?${query}`, { method: "DELETE" })) as ZoneInfo;
  if (json) return printJson(zone);
  print(`Removed zone ${zone.Name}`);
}
