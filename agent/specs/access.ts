/** How far somebody's access to the cluster goes. Without imports: pages in a browser read it too. */

/** From the least on; each may do what those before it may. */
export const ACCESSES = ["look", "run", "steer", "all"] as const;
export type Access = (typeof ACCESSES)[number];

const ROLE_NAMES = { look: "viewer", run: "operator", steer: "deployer", all: "admin" } as const;

/** Returns the name of a role as users see it. Certificates and the API keep the values of {@link ACCESSES}. */
export function roleName(access: Access): string {
  return ROLE_NAMES[access];
}

export type Caller = {
  /** As the journal tells it. */
  name: string;
  access: Access;
  /** What they may change belongs to one of these; absent: to anything. */
  stacks?: readonly string[];
};

/** What each access lets do, in the console. */
export const ACCESS_WORDS: Record<Access, string> = {
  look: "look",
  run: "look, scale, restart and undo",
  steer: "steer the cluster, and not its hosts",
  all: "do everything",
};

export function isAtLeast(access: Access, needed: Access): boolean {
  return ACCESSES.indexOf(access) >= ACCESSES.indexOf(needed);
}

/** True for who may not do everything everywhere. */
export function isLimited({ access, stacks }: Caller): boolean {
  return access !== "all" || stacks !== undefined;
}

/** Whether an object of `stack`, or of none, is one of `stacks`: absent, everything is. */
export function isOfStacks(stack: string | undefined, stacks: Caller["stacks"]): boolean {
  return stacks === undefined || (stack !== undefined && stacks.includes(stack));
}

/** Returns the message for a request that needs a higher role. `action`: `creating service web` */
export function refusalFor({ name, access }: Caller, action: string, needed: Access): string {
  const role = roleName(needed);
  return `Permission denied: ${action} requires the ${role} role (--role ${role}). User "${name}" has the ${roleName(access)} role; see "shoal help security"`;
}

/** Returns the message for a request that leaves the caller's stacks. */
export function scopeRefusalFor({ name, stacks = [] }: Caller, problem: string): string {
  return `Permission denied: ${problem}. User "${name}" is limited to ${stacks.length === 1 ? "stack" : "stacks"} ${stacks.join(", ")}`;
}
