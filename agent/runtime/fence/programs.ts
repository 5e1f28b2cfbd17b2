/** Returns what keeps the watchdog from running on this host. It is checked before any task has a lease. */
export function missingProgram(): string | undefined {
  const missing = ["/bin/sh", "grep", "sleep"].find((name) => Bun.which(name) === null);
  return missing && `the program ${missing} is missing: install it, and restart the agent`;
}
