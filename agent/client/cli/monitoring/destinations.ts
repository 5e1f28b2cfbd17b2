/** `shoal alerts destination` and `shoal alerts test`. */
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import {
  type DestinationInfo,
  type DestinationRequest,
  DESTINATIONS_PATH,
  type DestinationTest,
  type DestinationType,
} from "../../../specs/notifications.ts";
import type { ApiClient } from "../../api-client.ts";
import { readText, STDIN_PATH } from "../../project/read-file.ts";
import { parseSeconds } from "../common/duration.ts";
import { type JsonFlag, print, printError, printJson } from "../common/print.ts";
import { ago, table } from "../common/table.ts";

const fetchList = async (api: ApiClient) =>
  (await api.json(DESTINATIONS_PATH)) as DestinationInfo[];

export type DestinationFlags = JsonFlag & {
  type: DestinationType;
  urlFile?: string;
  tokenFile?: string;
  header?: string[];
  headersFile?: string;
  caFile?: string;
  minSeverity?: "critical" | "warning";
  stack?: string[];
  interval?: string;
  replace?: boolean;
};

function pathOf(name: string): string {
  // Other names would change the request's path, and a URL given by mistake must not appear in an error.
  if (/^\w[\w.-]*$/.test(name)) return `${DESTINATIONS_PATH}/${name}`;
  throw invalid("Invalid destination name: expected letters, digits and . _ -");
}

export async function addDestination(
  api: ApiClient,
  name: string,
  url: string | undefined,
  flags: DestinationFlags,
): Promise<void> {
  const path = pathOf(name);
  const body = requestOf(url, flags);
  const exists = (await fetchList(api)).some((other) => other.name === name);
  if (exists && !flags.replace)
    throw invalid(`Destination ${name} already exists: use --replace to replace all its settings`);
  const added = (await api.json(path, { method: "PUT", body })) as DestinationInfo;
  for (const stack of added.stacks ?? []) await warnIfAbsent(api, stack);
  if (flags.json) return printJson(added);
  print(
    `${exists ? "Replaced" : "Added"} destination ${name}. Check it with "shoal alerts test ${name}"`,
  );
}

/** A stack may be deployed later, but a typing error would suppress every notification. */
async function warnIfAbsent(api: ApiClient, stack: string): Promise<void> {
  const filters = JSON.stringify({ label: [`${STACK_LABEL}=${stack}`] });
  const services = (await api.json(
    `/services?filters=${encodeURIComponent(filters)}`,
  )) as unknown[];
  if (services.length === 0) printError(`Warning: the cluster has no stack named ${stack} yet`);
}

function requestOf(givenUrl: string | undefined, flags: DestinationFlags): DestinationRequest {
  const {
    type,
    urlFile,
    tokenFile,
    header = [],
    headersFile,
    caFile,
    minSeverity,
    stack,
    interval,
  } = flags;
  if ([urlFile, tokenFile, headersFile, caFile].filter((path) => path === "-").length > 1)
    throw invalid("Only one option can read from standard input");
  if (givenUrl !== undefined && urlFile !== undefined)
    throw invalid("Specify the URL either as an argument or with --url-file, not both");
  const url = urlFile === undefined ? givenUrl : readValue(urlFile);
  if (url === undefined) throw invalid("Specify the URL as an argument or with --url-file");
  const lines = [
    ...header,
    ...(headersFile === undefined ? [] : readValue(headersFile).split(/[\r\n]+/)),
  ];
  return {
    type,
    url,
    ...(tokenFile === undefined ? {} : { token: readValue(tokenFile) }),
    ...(lines.length === 0 ? {} : { headers: parseHeaders(lines) }),
    ...(caFile === undefined ? {} : { ca: readValue(caFile) }),
    ...(minSeverity && { minSeverity }),
    ...(stack && { stacks: stack }),
    ...(interval === undefined ? {} : { intervalSeconds: parseSeconds("--interval", interval) }),
  };
}

function readValue(path: string): string {
  const text = readText(path === "-" ? STDIN_PATH : path).trim();
  if (text !== "") return text;
  throw invalid(`Cannot use ${path === "-" ? "standard input" : path}: it is empty`);
}

function parseHeaders(lines: string[]): Record<string, string> {
  const headers = new Map<string, string>();
  for (const [index, line] of lines.entries()) {
    const [, name, value = ""] = /^\s*([^\s:]+):(.*)$/s.exec(line) ?? [];
    if (name === undefined) throw invalid(`Invalid header ${index + 1}: expected "Name: value"`);
    if (headers.has(name)) throw invalid(`Header ${name} is given twice`);
    headers.set(name, value.trim());
  }
  return Object.fromEntries(headers);
}

export async function listDestinations(api: ApiClient, { json }: JsonFlag): Promise<void> {
  const destinations = await fetchList(api);
  if (json) return printJson(destinations);
  const age = (atMs: number) => ago(new Date(atMs).toISOString(), Date.now());
  const rows = destinations.map((destination) => {
    const { name, type, state, lastDeliveryAtMs, lastError } = destination;
    return [
      name,
      type,
      describeFilter(destination),
      state,
      lastDeliveryAtMs === undefined ? "never" : age(lastDeliveryAtMs),
      lastError ? `${age(lastError.atMs)}: ${lastError.message}` : "-",
    ];
  });
  print(table(["NAME", "TYPE", "SENDS", "STATE", "LAST DELIVERY", "LAST ERROR"], rows));
}

function describeFilter({ intervalSeconds, minSeverity, stacks }: DestinationInfo): string {
  if (intervalSeconds !== undefined) return `every ${intervalSeconds} s`;
  const alerts = minSeverity === "critical" ? "critical alerts" : "all alerts";
  return stacks ? `${alerts} of ${stacks.join(", ")}` : alerts;
}

export async function removeDestination(
  api: ApiClient,
  name: string,
  { json }: JsonFlag,
): Promise<void> {
  const removed = await api.json(pathOf(name), { method: "DELETE" });
  if (json) return printJson(removed);
  print(`Removed destination ${name}`);
}

export async function testDestinations(
  api: ApiClient,
  name: string | undefined,
  { json }: JsonFlag,
): Promise<void> {
  const names = name === undefined ? (await fetchList(api)).map((one) => one.name) : [name];
  if (names.length === 0)
    throw invalid('The cluster has no destinations: add one with "shoal alerts destination add"');
  const test = async (one: string) =>
    (await api.json(`${pathOf(one)}/test`, { method: "POST" })) as DestinationTest;
  const results = await Promise.all(names.map(test));
  if (json) printJson(results);
  const failures: string[] = [];
  for (const { name, isDelivered, error, sentBy } of results) {
    if (!isDelivered) failures.push(`Failed to deliver to ${name} from ${sentBy}: ${error}`);
    else if (!json) print(`Delivered to ${name} from ${sentBy}`);
  }
  if (failures.length > 0) throw new ClusterError("failed-precondition", failures.join("\n"));
}
