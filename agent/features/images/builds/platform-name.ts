/** Normalizes the name of a platform. Source: containerd, platforms. */
import { architectureOf } from "../../../../core/placement/constraint.ts";

/** The spellings that Docker accepts for an image, but that no node reports. */
const ALIASES = new Map([
  ["x86-64", "amd64"],
  ["i386", "386"],
  ["armhf", "arm"],
  ["armel", "arm"],
]);

/** Returns `os/architecture` with Docker's names and without a variant. */
export function basePlatform(platform: string): string {
  const [first = "", second] = platform.toLowerCase().split("/");
  const [os, architecture] = second === undefined ? ["linux", first] : [first, second];
  return `${os}/${ALIASES.get(architecture) ?? architectureOf(architecture)}`;
}
