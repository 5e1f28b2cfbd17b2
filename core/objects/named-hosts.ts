/** Finds the services that a spec's variables and command name as hosts. Many projects declare no dependencies. */
import type { ServiceSpec } from "./service.ts";
import { STACK_LABEL } from "./stack.ts";
import { dependenciesOf } from "./start-order.ts";

type Endpoint = { host: string; port?: number };

/** `db:5432`, `//db` and `@db`, but not the user in `//app:secret@db`. */
const WITH_PORT = /(?<![\w.-])([\w.-]{1,253}):(\d{1,5})(?![\w.@-])/g;
const IN_URL = /(?:\/\/|@)([\w.-]{1,253})(?![\w.:@-])/g;
/** These URLs name a path or a bucket. */
const WITHOUT_HOST =
  /\b(?:file|sqlite3?|unix|classpath|s3a?|gs):\/\/[^\s,;"']*|\/\/\/[^\s,;"'?]*/gi;
/** `DB_HOST=db`, `Server=db;`, `-h db` and `-hdb`. A bare value may be the name of a user or a database. */
const AS_VALUE =
  /(?:(?:host|hostname|server|addr|address)=|(?<!\S)(?:-h ?|--host ))([\w.-]{1,253})(?![\w.:@-])/gi;
/** These say under which name a program itself is known. */
const OWN_NAME = /^\w{0,64}(?:VIRTUAL_HOST|ALLOWED|TRUSTED|CORS|ORIGIN|NO_PROXY)/i;

/** A comment, or the URL of metrics or a health check, which is not what the application needs. */
const NOT_A_CALL =
  /(?<!\S)(?:#|\/\/ ).*|^[ \t]*(?:;|\/\/|(?:- )?image:|FROM ).*|\bchown [^;&|\n]*|:\d{1,5}\/(?:\w{1,16}\/)?(?:metrics|prometheus|health|ready)/gm;
const SCRAPER_FILE = /scrape_configs|\btargets"? ?[:=]/;
export const SETTINGS_BYTES_MAX = 65_536;
export const NAMED_PORTS_MAX = 256;

const endpoints = new WeakMap<ServiceSpec, Endpoint[]>();

export function settingsTextOf({ TaskTemplate }: ServiceSpec): string {
  const { Env = [], Command = [], Args = [] } = TaskTemplate.ContainerSpec;
  return [...Env.filter((it) => !OWN_NAME.test(it)), [...Command, ...Args].join(" ")].join("\n");
}

/** Returns what looks like a host in the settings, whether or not a service has that name. */
export function endpointsOf(spec: ServiceSpec): Endpoint[] {
  return endpoints.getOrInsertComputed(spec, () => {
    const text = settingsTextOf(spec).replace(WITHOUT_HOST, "");
    return [WITH_PORT, IN_URL, AS_VALUE]
      .flatMap((pattern) => [...text.matchAll(pattern)])
      .map(([, host = "", port]) => ({ host, ...(port && { port: Number(port) }) }));
  });
}

/** Returns each `NAME:PORT` that a small text file tells its program to call. */
export function namedPortsIn(file: Buffer): string[] {
  const text = file.length > SETTINGS_BYTES_MAX || file.includes(0) ? "" : file.toString("latin1");
  if (SCRAPER_FILE.test(text)) return [];
  const found = [...text.replace(NOT_A_CALL, "").matchAll(WITH_PORT)];
  return [...new Set(found.map(([it]) => it.replace(/^tasks\./, "")))].slice(0, NAMED_PORTS_MAX);
}

/** Returns the names under which the other services of its stack reach the service. */
export function hostNamesOf({ Name, Labels, TaskTemplate }: ServiceSpec): string[] {
  const prefix = `${Labels?.[STACK_LABEL]}_`;
  const aliases = (TaskTemplate.Networks ?? []).flatMap(({ Aliases = [] }) => Aliases);
  return [Name, ...(Name.startsWith(prefix) ? [Name.slice(prefix.length)] : []), ...aliases];
}

/** Docker also resolves `tasks.NAME` and `NAME.NETWORK`. A stack's network has an underscore, unlike a domain. */
export const bareNameOf = (host: string) =>
  host.replace(/^tasks\./, "").replace(/\.[^.]*_[^.]*$/, "");

/** Returns the places in the client's settings that name the server. */
export function mentionsOf(client: ServiceSpec, server: ServiceSpec): Endpoint[] {
  const found = endpointsOf(client);
  const names = found.length > 0 ? hostNamesOf(server) : [];
  return found.filter(({ host }) => names.includes(bareNameOf(host)));
}

/** Reports whether the client's command names the server. A project may give all its services the same variables. */
export function isCalling(client: ServiceSpec, server: ServiceSpec): boolean {
  const ContainerSpec = { ...client.TaskTemplate.ContainerSpec, Env: [] };
  const command = { ...client, TaskTemplate: { ...client.TaskTemplate, ContainerSpec } };
  return mentionsOf(command, server).length > 0;
}

/** Reports whether the client depends on the server, or names it. */
export function isClientOf(client: ServiceSpec, server: ServiceSpec): boolean {
  return (
    dependenciesOf(client.Labels).some(({ serviceName }) => serviceName === server.Name) ||
    mentionsOf(client, server).length > 0
  );
}
