/** The API roles. The web console also loads this file, so it imports nothing that needs Bun. */
import { nounFor } from "../../core/text.ts";

/**
 * The internal names of the roles viewer, operator, deployer and admin. Each role includes the permissions of the roles
 * before it.
 */
export const ACCESSES = ["look", "run", "steer", "all"] as const;
export type Access = (typeof ACCESSES)[number];

const ROLE_NAMES = { look: "viewer", run: "operator", steer: "deployer", all: "admin" } as const;

/**
 * Returns the user-facing name of a role. Certificates and API responses use the internal names in {@link ACCESSES}.
 */
export function roleName(access: Access): string {
  return ROLE_NAMES[access];
}

export type Caller = {
  /** The user name recorded in the event log. */
  name: string;
  access: Access;
  /** The stacks that the user is limited to. If absent, the user is not limited by stack. */
  stacks?: readonly string[];
};

/** Describes each role's permissions in the console. */
export const ROLE_DESCRIPTIONS: Record<Access, string> = {
  look: "view the cluster",
  run: "view the cluster, and scale, restart and roll back services",
  steer: "manage the cluster, but not its hosts",
  all: "do everything",
};

export function isAtLeast(access: Access, needed: Access): boolean {
  return ACCESSES.indexOf(access) >= ACCESSES.indexOf(needed);
}

/** Returns true if the caller's access is restricted, either by a role other than admin or to certain stacks. */
export function isLimited({ access, stacks }: Caller): boolean {
  return access !== "all" || stacks !== undefined;
}

/**
 * Returns true if a user may access an object. `stack` is the object's stack, or undefined if it belongs to none.
 * `stacks` lists the stacks that the user is limited to, or is undefined for an unrestricted user.
 */
export function isInStackScope(stack: string | undefined, stacks: Caller["stacks"]): boolean {
  return stacks === undefined || (stack !== undefined && stacks.includes(stack));
}

/** Returns the message for a request that needs a higher role. `action` is a phrase such as "creating service web". */
export function roleDeniedMessage(
  { name, access }: Caller,
  action: string,
  needed: Access,
): string {
  const role = roleName(needed);
  return `Permission denied: ${action} requires the ${role} role (--role ${role}). User "${name}" has the ${roleName(access)} role; see "shoal help security"`;
}

/** Returns the message for a request that affects objects outside the caller's stacks. */
export function scopeDeniedMessage({ name, stacks = [] }: Caller, problem: string): string {
  return `Permission denied: ${problem}. User "${name}" is limited to ${nounFor(stacks.length, "stack")} ${stacks.join(", ")}`;
}
