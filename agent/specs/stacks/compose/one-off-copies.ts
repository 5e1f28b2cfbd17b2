/**
 * Finds the services of a project that copy a database and exit. Compose has no jobs, and as services they would
 * overwrite their targets with each deployment, without the guards of a copy job.
 */
import { USUAL_DATA_PATH } from "../../../../core/objects/data-paths.ts";
import { isNull, itemsOf, type Mapping, type Node, textAt } from "./node.ts";
import { child } from "./read.ts";

/** Bounds the cost of the patterns. */
const COMMAND_LENGTH_MAX = 2_000;
const STAYING =
  /\bwhile\s+(true|:|sleep|\[ 1)|\b(crond?|exec|watch|entrypoint)\b|sleep inf|tail -f|\belse\s+(?!\s|echo|exit)/i;
const LOADING =
  /\b(pg_restore(?![^;&|\n]*\s(-l|--list)\b)|mongorestore|pg_upgrade|pgcopydb|pgloader)\b/;
const LOADING_DUMP =
  /dump.*\|\s*(psql|mysql|mariadb)\s|\b(psql|mysql|mariadb)\s[^;&|\n]*(<|-f)\s*\S*(dump|backup)(?![_-]?(user|role))/s;
/** The programs with which a copy ends. Any other may be a server. */
const LAST_PROGRAM =
  /^(cp|mv|rsync|tar|chown|chmod|rm|touch|sync|psql|mysql|mariadb|vacuumdb|pg_restore|mongorestore|pg_upgrade|pgcopydb|pgloader)$/;
const PREFIX = /^(\S*sh|-\w+|then|do|else|\w+=\S*|)$/;

/** Returns the words of a script's commands, each from its program on, without those that only end it. */
function stepsOf(script: string): string[][] {
  const steps = script
    .replaceAll(/\d?>>?\s*[^\s;|]+/g, "")
    .split(/;|&&|\||\n/)
    .map((step) => {
      const words = step
        .replaceAll(/["'()]/g, "")
        .trim()
        .split(/\s+/);
      const [program = "", ...rest] = words.slice(words.findIndex((it) => !PREFIX.test(it)));
      return [program.replace(/.*\//, ""), ...rest];
    });
  return steps.filter(
    ([program = ""]) => !/^(|then|else|fi|do|done|echo|exit|true)$/.test(program),
  );
}

function copiesInto(steps: string[][], dir: string): boolean {
  const isInside = (path = "") => `${path}/`.startsWith(`${dir.replace(/\/$/, "")}/`);
  const isEntered = steps.some((words) =>
    words.some((it, at) => ["cd", "-C", "--directory"].includes(it) && isInside(words[at + 1])),
  );
  const isTarget = (path = "") => isInside(path) || (isEntered && !path.startsWith("/"));
  return steps.some(([program = "", ...rest]) =>
    program === "tar"
      ? isEntered && rest.some((it) => /^-?[a-z]*x[a-z]*$/.test(it))
      : /^(cp|mv|rsync)$/.test(program) && isTarget(rest.findLast((it) => !it.startsWith("-"))),
  );
}

export const loadsDump = (command: string) =>
  [LOADING, LOADING_DUMP].some((it) => it.test(command.slice(-COMMAND_LENGTH_MAX)));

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
    const steps = stepsOf(command);
    if (STAYING.test(command) || !LAST_PROGRAM.test(steps.at(-1)?.[0] ?? "")) return [];
    const isFilled = (mount: Node) =>
      databases.get(textAt(mount, "source"))?.some((it) => it.key !== key) &&
      copiesInto(steps, textAt(mount, "target"));
    const isCopy = mountsOf(service).length > 1 && mountsOf(service).some(isFilled);
    return isCopy || loadsDump(command) ? key : [];
  });
}
