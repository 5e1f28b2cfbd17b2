/** Reads `NAME:PORT` from a bundle's configuration files, because the leader never opens a bundle. */
import { readFileSync } from "node:fs";
import {
  NAMED_PORTS_MAX,
  namedPortsIn,
  SETTINGS_BYTES_MAX,
} from "../../../core/objects/named-hosts.ts";
import type { LocalEntry } from "./pack-bundle.ts";

/** A larger directory is a source tree, whose examples and defaults need not be in use. */
const FILES_MAX = 50;
const SETTINGS_NAME =
  /\.(?:conf|cfg|cnf|ini|toml|ya?ml|json|properties|vcl|template)$|(?:^|\/)(?!README)[^/.]+$/;
const COMPOSE_NAME = /(?:^|\/)(?:docker-)?compose[^/]*\.ya?ml$/;

export function readNamedPorts(entries: readonly LocalEntry[]): string[] {
  const files = entries.filter((it) => it.type === "file");
  if (files.length > FILES_MAX || files.some(({ path }) => COMPOSE_NAME.test(path))) return [];
  const found = files
    .filter(({ path, size }) => SETTINGS_NAME.test(path) && size <= SETTINGS_BYTES_MAX)
    .flatMap(({ source }) => namedPortsIn(readFileSync(source)));
  return [...new Set(found)].slice(0, NAMED_PORTS_MAX);
}
