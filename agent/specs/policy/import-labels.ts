/** The labels that `shoal import` sets. See agent/client/import/DESIGN.md. */

/** Marks a config as the record of an imported group, and holds the group's phase. Only admins may write records. */
export const PHASE_LABEL = "shoal.import.phase";
/** Marks the temporary Swarm service that mounts secrets, and its container. */
export const READER_LABEL = "shoal.import.reader";
