/** Finds the services that a spec's variables and command name as hosts. Many projects declare no dependencies. */
import type { ServiceSpec } from "./service.ts";
import { STACK_LABEL } from "./stack.ts";
import { dependenciesOf } from "./start-order.ts";

type Endpoint = { host: string; port?: number };

/** `db:5432`, `//db` and `@db`, but not the user in `//app:secret@db`. */
const WITH_PORT = /(?<![\w.-])([\w.-]{1,253}):(\d{1,5})(?![\w.@-])/g;
const IN_URL = /(?:\/\/|@)([\w.-]{1,253})(?![\w.:@-])/g;
/** These URLs name a path or a bucket. */
const WITHOUT_HOST = /\b(?:file|sqlite3?|unix|classpath|s3a?|gs):\/\/[^\s,;"']*|\/\/\/[^\s,;"']*/gi;
/** `DB_HOST=db`, `Server=db;` and `-h db`. A bare value may be the name of a user or a database. */
const AS_VALUE =
  /(?:(?:host|hostname|server|addr|address)=|(?<!\S)(?:-h|--host) )([\w.-]{1,253})(?![\w.:@-])/gi;
/** These say under which name a program itself is known. */
const OWN_NAME = /^\w{0,64}(?:VIRTUAL_HOST|ALLOWED|TRUSTED|CORS|ORIGIN|NO_PROXY)/i;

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

/** Returns the names under which the other services of its stack reach the service. */
export function hostNamesOf({ Name, Labels, TaskTemplate }: ServiceSpec): string[] {
  const prefix = `${Labels?.[STACK_LABEL]}_`;
  const aliases = (TaskTemplate.Networks ?? []).flatMap(({ Aliases = [] }) => Aliases);
  return [Name, ...(Name.startsWith(prefix) ? [Name.slice(prefix.length)] : []), ...aliases];
}

/** Returns the places in the client's settings that name the server. */
export function mentionsOf(client: ServiceSpec, server: ServiceSpec): Endpoint[] {
  const found = endpointsOf(client);
  const names = found.length > 0 ? hostNamesOf(server) : [];
  return found.filter(({ host }) => names.includes(host.replace(/^tasks\./, "")));
}

/** Reports whether the client depends on the server, or names it. */
export function isClientOf(client: ServiceSpec, server: ServiceSpec): boolean {
  return (
    dependenciesOf(client.Labels).some(({ serviceName }) => serviceName === server.Name) ||
    mentionsOf(client, server).length > 0
  );
}
