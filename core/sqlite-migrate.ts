/**
 * Migrates a SQLite file from an older format, one version at a time. All steps and the new version number are written
 * in one transaction, so a crash leaves the old file intact.
 */
import type { Database } from "bun:sqlite";
import { assert } from "./assert.ts";
import { unsupportedFormatError } from "./other-format.ts";

export type MigrationStep = {
  /** The version that this step migrates from. The result has the next version. */
  from: number;
  change(db: Database): void;
};

/**
 * Runs the steps needed to bring the file's `user_version` up to `version`.
 * @throws {ClusterError} with code `failed-precondition` if the file is newer than `version`, or too old for the first
 * step.
 */
export function migrate(
  db: Database,
  options: { path: string; version: number; steps: readonly MigrationStep[] },
): void {
  const { path, version, steps } = options;
  const fileVersion = readUserVersion(db);
  if (fileVersion === version) return;
  const oldest = steps[0]?.from ?? version;
  if (fileVersion > version || fileVersion < oldest) {
    const supported = oldest === version ? `${version}` : `${oldest} to ${version}`;
    throw unsupportedFormatError(
      `Cannot open "${path}": its format is version ${fileVersion}, but this version of shoal reads ${supported}; start the version that wrote it`,
    );
  }
  db.run("BEGIN IMMEDIATE");
  try {
    for (let current = fileVersion; current < version; current++) {
      const step = steps.find(({ from }) => from === current);
      assert(step, `No migration from version ${current} of "${path}"`);
      step.change(db);
    }
    db.run(`PRAGMA user_version = ${version}`);
    db.run("COMMIT");
  } catch (error) {
    if (db.inTransaction) db.run("ROLLBACK");
    throw error;
  }
}

/** Returns the format version in the file's header, which is 0 for a new file. */
export function readUserVersion(db: Database): number {
  // Finalize the statement, or it would keep the file locked after close().
  const statement = db.prepare<{ user_version: number }, []>("PRAGMA user_version");
  try {
    return statement.get()?.user_version ?? 0;
  } finally {
    statement.finalize();
  }
}
