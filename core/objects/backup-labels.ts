/** Parses and validates the `shoal.backup.*` service labels. Backups of the cluster state use the same syntax. */
import { type BackupPolicy, type BackupSettings, KEEP_PERIODS, type Retention } from "./backup.ts";
import { nextTime, parseCron, timeZone } from "./cron.ts";
import { parseGoDurationMs } from "./go-duration.ts";
import { localVolumeMounts } from "./local-data.ts";
import type { Labels } from "./object-meta.ts";
import { isJob, type ServiceSpec } from "./service.ts";
import { STACK_LABEL } from "./stack.ts";

export const REPOSITORY_LABEL = "shoal.backup.repository";
export const PASSWORD_LABEL = "shoal.backup.password-secret";
export const CREDENTIALS_LABEL = "shoal.backup.credentials-secret";
export const BACKUP_SCHEDULE_LABEL = "shoal.backup.schedule";
export const BACKUP_TIMEZONE_LABEL = "shoal.backup.timezone";
export const DUMP_LABEL = "shoal.backup.dump";
export const LOAD_LABEL = "shoal.backup.load";
export const CHECK_INTERVAL_LABEL = "shoal.backup.check-interval";
const STOP_LABEL = "shoal.backup.stop";

/** The label of each setting that `parseBackupSettings` reads. */
const SETTING_LABELS = {
  repository: REPOSITORY_LABEL,
  schedule: BACKUP_SCHEDULE_LABEL,
  timezone: BACKUP_TIMEZONE_LABEL,
  keep: "shoal.backup.keep",
  image: "shoal.backup.image",
  timeout: "shoal.backup.timeout",
  "check-interval": CHECK_INTERVAL_LABEL,
} as const;
export type SettingName = keyof typeof SETTING_LABELS;

/** The labels whose value is the name of a secret. */
export const BACKUP_SECRET_LABELS: readonly string[] = [PASSWORD_LABEL, CREDENTIALS_LABEL];
/** All backup labels. The API rejects other labels with the same prefix. */
export const BACKUP_LABELS: readonly string[] = [
  ...Object.values(SETTING_LABELS),
  ...BACKUP_SECRET_LABELS,
  DUMP_LABEL,
  LOAD_LABEL,
  STOP_LABEL,
];

export const DEFAULT_RESTIC_IMAGE = "restic/restic:0.18.1";
const DEFAULT_TIMEOUT = "6h";
const TIMEOUT_MS_MIN = 1_000;
const TIMEOUT_MS_MAX = 7 * 86_400_000;
const TEXT_LENGTH_MAX = 512;
/** The maximum length of a dump or load command. */
export const COMMAND_LENGTH_MAX = 4_096;
/** Excludes `@`, so that credentials cannot be part of the address, which appears in messages. */
const S3_REPOSITORY =
  /^s3:(?:https?:\/\/)?(?:\w[\w.-]*|\[[\da-fA-F:]+\])(?::\d{1,5})?(?:\/[\w.=+-]+)+\/?$/;
const DIRECTORY_REPOSITORY = /^(?:\/(?!\.\.?(?:\/|$))[^/\p{Cc}]+)+\/?$/u;
const IMAGE = /^\w[\w.:-]*(?:[/@]\w[\w.:-]*)*$/;

/** Reports whether the repository is a directory of the node, as opposed to an S3 bucket. */
export function isDirectoryRepository(repository: string): boolean {
  return repository.startsWith("/");
}

/** Parses backup settings. If one is invalid, returns an error message that starts with `nameOf(setting)`. */
export function parseBackupSettings(
  read: (setting: SettingName) => string | undefined,
  nameOf: (setting: SettingName) => string,
): BackupSettings | string {
  const invalid = (setting: SettingName, problem: string) => `${nameOf(setting)}: ${problem}`;
  const repository = read("repository") ?? "";
  const isRepository = S3_REPOSITORY.test(repository) || DIRECTORY_REPOSITORY.test(repository);
  if (repository.length > TEXT_LENGTH_MAX || !isRepository) {
    // The value is not repeated, because a mistaken one may contain a password.
    return invalid(
      "repository",
      "the value is not a repository: use s3:https://HOST/BUCKET[/PREFIX] without credentials, or the absolute path of a directory",
    );
  }
  const [schedule, timezone = "UTC"] = [read("schedule"), read("timezone")];
  const zone = timeZone(timezone);
  if (!zone) {
    const hint = "use a name such as UTC or Europe/Berlin";
    return invalid("timezone", `"${timezone}" is not a time zone: ${hint}`);
  }
  if (schedule !== undefined) {
    const times = parseCron(schedule);
    if (typeof times === "string") return invalid("schedule", times);
    if (nextTime(times, zone, 0) === undefined) {
      const hint = "use a day that exists in that month";
      return invalid("schedule", `"${schedule}" never matches: ${hint}`);
    }
  } else if (read("timezone") !== undefined) {
    return invalid("timezone", `it applies only to a schedule: add ${nameOf("schedule")}`);
  }
  const keep = parseRetention(read("keep"));
  if (!keep) {
    return invalid(
      "keep",
      `"${read("keep")}" is not valid: use a list such as daily=7,weekly=4, with counts from 1 to 9999 and the periods ${KEEP_PERIODS.join(", ")}`,
    );
  }
  const image = read("image") ?? DEFAULT_RESTIC_IMAGE;
  if (image.length > TEXT_LENGTH_MAX || !IMAGE.test(image)) {
    return invalid(
      "image",
      `"${image}" is not an image: use a name such as ${DEFAULT_RESTIC_IMAGE}`,
    );
  }
  const timeoutMs = parseGoDurationMs(read("timeout") ?? DEFAULT_TIMEOUT) ?? 0;
  if (timeoutMs < TIMEOUT_MS_MIN || timeoutMs > TIMEOUT_MS_MAX) {
    return invalid("timeout", `"${read("timeout")}" is not valid: use a duration from 1s to 168h`);
  }
  const interval = read("check-interval");
  const checkIntervalMs = parseCheckInterval(interval);
  if (interval !== undefined && checkIntervalMs === undefined)
    return invalid(
      "check-interval",
      `"${interval}" is not valid: use a duration of at least 1m, or off`,
    );
  if (interval !== undefined && schedule === undefined)
    return invalid(
      "check-interval",
      `it applies only to scheduled backups: add ${nameOf("schedule")}`,
    );
  return {
    ...(checkIntervalMs === undefined ? {} : { checkIntervalMs }),
    repository: repository.replace(/\/$/, ""),
    ...(schedule === undefined ? {} : { schedule }),
    timezone,
    keep,
    image,
    timeoutMs,
  };
}

/** Returns 0 for `off`, and undefined if the text is missing or invalid. */
export function parseCheckInterval(text = ""): number | undefined {
  const intervalMs = parseGoDurationMs(text) ?? 0;
  return text === "off" || intervalMs >= 60_000 ? Math.round(intervalMs) : undefined;
}

/** Returns the `repository` of a service's policy, without the cost of parsing its other labels. */
export const repositoryOf = (labels: Labels = {}) => labels[REPOSITORY_LABEL]?.replace(/\/$/, "");

function parseRetention(text: string | undefined): Retention | undefined {
  const keep: Retention = {};
  for (const item of text?.split(",") ?? []) {
    const [, name, count] = /^\s*([a-z]+)=([1-9]\d{0,3})\s*$/.exec(item) ?? [];
    const period = KEEP_PERIODS.find((candidate) => candidate === name);
    if (!period || period in keep) return undefined;
    keep[period] = Number(count);
  }
  return keep;
}

/** Returns the service's backup policy, an error message if its labels are invalid, or undefined if it has none. */
export function readBackupPolicy(labels: Labels = {}): BackupPolicy | string | undefined {
  if (labels[REPOSITORY_LABEL] === undefined) {
    const other = BACKUP_LABELS.find((label) => label in labels);
    return (
      other && `label ${other} needs a repository: add ${REPOSITORY_LABEL}, or remove the label`
    );
  }
  const settings = parseBackupSettings(
    (setting) => labels[SETTING_LABELS[setting]],
    (setting) => `label ${SETTING_LABELS[setting]}`,
  );
  if (typeof settings === "string") return settings;
  const { [PASSWORD_LABEL]: passwordSecret, [CREDENTIALS_LABEL]: credentialsSecret } = labels;
  const { [DUMP_LABEL]: dump, [LOAD_LABEL]: load, [STOP_LABEL]: stop = "false" } = labels;
  if (!passwordSecret) {
    return `label ${PASSWORD_LABEL} is missing: set it to the name of a secret that contains the repository's password`;
  }
  const isDirectory = isDirectoryRepository(settings.repository);
  if (isDirectory && credentialsSecret !== undefined) {
    return `label ${CREDENTIALS_LABEL} applies only to S3 repositories: remove it`;
  }
  if (!isDirectory && !credentialsSecret) {
    return `label ${CREDENTIALS_LABEL} is missing: set it to the name of a secret that contains the lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=...`;
  }
  if (stop !== "true" && stop !== "false") {
    return `label ${STOP_LABEL}: "${stop}" is not valid: use true or false`;
  }
  if (dump !== undefined && (dump.trim() === "" || dump.length > COMMAND_LENGTH_MAX)) {
    return `label ${DUMP_LABEL}: use a shell command of 1 to ${COMMAND_LENGTH_MAX} characters that writes the dump to standard output`;
  }
  if (load !== undefined && (load.trim() === "" || load.length > COMMAND_LENGTH_MAX)) {
    return `label ${LOAD_LABEL}: use a shell command of 1 to ${COMMAND_LENGTH_MAX} characters that reads the dump from standard input`;
  }
  if (load !== undefined && dump === undefined)
    return `label ${LOAD_LABEL} needs a dump: add ${DUMP_LABEL}, or remove the label`;
  if (dump !== undefined && stop === "true") {
    return `label ${DUMP_LABEL} needs a running task, so it cannot be combined with ${STOP_LABEL}=true: remove one of them`;
  }
  return {
    ...settings,
    passwordSecret,
    ...(credentialsSecret === undefined ? {} : { credentialsSecret }),
    ...(dump === undefined ? {} : { dump }),
    ...(load === undefined ? {} : { load }),
    shouldStop: stop === "true",
  };
}

/** Validates the backup labels. Returns an error message, or undefined if they are valid. */
export function backupProblem(spec: ServiceSpec): string | undefined {
  const policy = readBackupPolicy(spec.Labels);
  if (typeof policy !== "object") return policy;
  if (isJob(spec)) {
    return `label ${REPOSITORY_LABEL}: the volumes of a job cannot be backed up: put the labels on a replicated or global service that mounts them`;
  }
  const partial = foreignSubpathVolume(spec);
  if (partial !== undefined) {
    return `label ${REPOSITORY_LABEL}: the service mounts only a subpath of volume ${partial}, which is not its stack's own, but backups cover whole volumes: back it up through another service`;
  }
  if (localVolumeMounts(spec.TaskTemplate).some(({ isWritable }) => isWritable)) return undefined;
  return `label ${REPOSITORY_LABEL}: the service has nothing to back up: mount a writable named volume of the local driver, or remove the backup labels`;
}

/** Finds a volume of which the service's stack has been given only one directory. */
function foreignSubpathVolume({ Labels: labels, TaskTemplate }: ServiceSpec): string | undefined {
  type Mount = {
    Source?: string;
    ReadOnly?: boolean;
    VolumeOptions?: { Subpath?: string; Labels?: Labels };
  };
  const stack = labels?.[STACK_LABEL];
  const mounts: Mount[] = stack === undefined ? [] : (TaskTemplate.ContainerSpec.Mounts ?? []);
  return mounts.find(
    ({ ReadOnly, VolumeOptions }) =>
      !ReadOnly && VolumeOptions?.Subpath && VolumeOptions.Labels?.[STACK_LABEL] !== stack,
  )?.Source;
}

/** Describes the host access that a directory repository gives, or returns undefined if there is none. */
export function backupHostPrivilege(labels: Labels | undefined): string | undefined {
  const repository = labels?.[REPOSITORY_LABEL] ?? "";
  return isDirectoryRepository(repository) ? `the backup directory ${repository}` : undefined;
}
