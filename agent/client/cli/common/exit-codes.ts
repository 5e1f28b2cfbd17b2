/** The exit codes of client commands other than 0. The manual (cli.md) lists them. */
export const EXIT_CODES = {
  failed: 1,
  /** `shoal why --exit-code` found the service or task failing, or `shoal alerts --exit-code` found an alert. */
  unhealthy: 3,
  /** `shoal alerts --exit-code` found no alert, but some checks could not run. */
  unknown: 4,
  /** The reader of standard output went away. Shells report the same code for a process that SIGPIPE ended. */
  closedPipe: 141,
} as const;
