/** The state of operations that back up or restore data. */
export type BackupDetails = { kind: "backup" } | { kind: "restore" };
