/** Creates the process's logger, which writes one JSON object per line to standard error. */
import { fstatSync } from "node:fs";
import pino, { type Logger } from "pino";

export type { Logger } from "pino";

const STDERR = 2;
/**
 * The syslog priority prefix of each log level. journald strips the prefix and stores it as the entry's priority.
 * Source: sd-daemon(3).
 */
const SYSLOG_PREFIXES: Record<string, string> = {
  fatal: "<2>",
  error: "<3>",
  warn: "<4>",
  info: "<6>",
  debug: "<7>",
  trace: "<7>",
};
/** Renames logged fields that would otherwise overwrite a log line's built-in `level` and `time` keys. */
const RENAMED_KEYS = new Map([
  ["level", "levelValue"],
  ["time", "timeValue"],
]);

export function createLogger(level: string): Logger {
  const destination = pino.destination({ dest: STDERR, sync: true });
  const hasPriorities = isStderrJournald();
  return pino(
    {
      level,
      base: null,
      timestamp: pino.stdTimeFunctions.isoTime,
      formatters: {
        level: (label) => ({ level: label }),
        log: (fields) =>
          Object.fromEntries(
            Object.entries(fields).map(([key, value]) => [RENAMED_KEYS.get(key) ?? key, value]),
          ),
      },
      // Redact credentials and keys, in case a logged object contains them.
      redact: {
        paths: ["*.keyPem", "*.JoinToken", "*.token", "*.RegistryAuth", "*.UnlockKey"],
        censor: "…",
      },
    },
    {
      write: (line) => {
        // pino writes a key twice if a child logger or a log call sets it again. Parsing the line keeps only the last,
        // most specific value.
        const entry = JSON.parse(line) as { level: string };
        const prefix = hasPriorities ? (SYSLOG_PREFIXES[entry.level] ?? "") : "";
        destination.write(`${prefix}${JSON.stringify(entry)}\n`);
      },
    },
  );
}

/**
 * Returns true if standard error is connected to journald. It compares the device and inode in JOURNAL_STREAM with
 * those of standard error. The variable's presence alone proves nothing, because it is inherited even if standard error
 * is redirected. Source: systemd.exec(5).
 */
function isStderrJournald(): boolean {
  const stream = process.env["JOURNAL_STREAM"];
  if (stream === undefined) return false;
  const { dev, ino } = fstatSync(STDERR, { bigint: true });
  return stream === `${dev}:${ino}`;
}
