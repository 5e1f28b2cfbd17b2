/**
 * Finds the services of a project that copy a database and exit. Compose has no jobs, and as services they would
 * overwrite their targets with each deployment, without the guards of a copy job.
 */
import { USUAL_DATA_PATH } from "../../../../core/objects/data-paths.ts";
import { isNull, itemsOf, type Mapping, textAt } from "./node.ts";
import { child } from "./read.ts";

/** Bounds the cost of the patterns. */
const COMMAND_LENGTH_MAX = 2_000;
const STAYING =
  /\bwhile\s+(true|:|sleep|\[ 1)|\b(crond?|exec|watch|entrypoint)\b|sleep inf|tail -f/i;
const LOADING = /\b(pg_restore|mongorestore|pg_upgrade|pgcopydb|pgloader)\b/;
const LOADING_DUMP =
  /dump.*\|\s*(psql|mysql|mariadb)\s|\b(psql|mysql|mariadb)\s[^;&|\n]*(<|-f)\s*\S*(dump|backup)/s;
const COPYING = /\b(cp|mv|rsync|tar)\s/;
/** The commands with which a copy ends. Any other may be a server. */
const LAST_STEP =
  /^\W*((ba)?sh -\w+ \W*)?(\w+=\S* )*(\S*\/)?(cp|mv|rsync|tar|chown|chmod|rm|touch|echo|sync|fi|psql|mysql|mariadb|vacuumdb|pg_restore|mongorestore|pg_upgrade|pgcopydb|pgloader)\b/;

function commandOf(service: Mapping): string {
  const nodes = ["entrypoint", "command"].map((key) => child(service, key));
  return nodes
    .flatMap((node) => (node?.kind === "scalar" ? node : itemsOf(node)))
    .flatMap((node) => (node.kind === "scalar" ? node.text : []))
    .join(" ")
    .slice(-COMMAND_LENGTH_MAX);
}

function mayExit(service: Mapping): boolean {
  const deploy = child(service, "deploy");
  const restart =
    textAt(service, "restart") || textAt(child(deploy, "restart_policy"), "condition");
  return (
    textAt(deploy, "mode") === "" &&
    ["ports", "expose", "healthcheck"].every((key) => isNull(child(service, key))) &&
    /^(|no|none|on-failure.*)$/.test(restart)
  );
}

const mountsOf = (service: Mapping) =>
  itemsOf(child(service, "volumes")).filter((it) => textAt(it, "source") !== "");

export function oneOffCopiesOf(services: ReadonlyMap<string, Mapping>): string[] {
  const databases = Map.groupBy(
    [...services].flatMap(([key, service]) =>
      mountsOf(service)
        .filter((it) => USUAL_DATA_PATH.test(textAt(it, "target").replace(/\/$/, "")))
        .map((it) => ({ key, source: textAt(it, "source") })),
    ),
    ({ source }) => source,
  );
  return [...services].flatMap(([key, service]) => {
    const command = mayExit(service) ? commandOf(service) : "";
    const last = command.split(/;|&&|\||\n/).findLast((it) => /\w/.test(it)) ?? "";
    if (STAYING.test(command) || !LAST_STEP.test(last)) return [];
    // A backup only reads the database, and has another target.
    const targets = mountsOf(service).filter((it) => textAt(it, "read_only") !== "true");
    const fillsDatabase = targets.some(
      (mount) =>
        databases.get(textAt(mount, "source"))?.some((it) => it.key !== key) &&
        !/\btar\s+-?\w*c/.test(last),
    );
    const isCopy = fillsDatabase && mountsOf(service).length > 1 && COPYING.test(command);
    return isCopy || LOADING.test(command) || LOADING_DUMP.test(command) ? key : [];
  });
}
