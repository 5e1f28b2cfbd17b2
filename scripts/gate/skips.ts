/** Lists the tests that the gate may skip. Any other skip fails it, because a missing tool would otherwise pass. */
import { existsSync, readFileSync } from "node:fs";
import type { TestResult } from "./junit.ts";

/** Set to 1 for the long form of the tests (test/fixtures/full.ts). */
export const FULL_VARIABLE = "SHOAL_TEST_FULL";
export const FULL_ONLY_REASON = "runs with --full";
export const NO_BTRFS_REASON = "needs root and a kernel with btrfs";

type AllowedSkip = {
  file: RegExp;
  /** Must match the test's title, which includes its reason. */
  title?: RegExp;
  /** Limits the entry to some machines. */
  appliesHere?: () => boolean;
  why: string;
};

const ALLOWED_SKIPS: readonly AllowedSkip[] = [
  {
    file: /^test\/.*(?:pool|standby)/,
    title: new RegExp(NO_BTRFS_REASON),
    why: "some kernels have no btrfs",
  },
  {
    file: /^test\/lab\/deploy\/apps\.test\.ts$/,
    title: /micromamba/,
    why: "Traefik and Docker Compose come from conda-forge, which is optional",
  },
  {
    file: /^test\/lab\/volumes\/(?:volume-recovery|backup-access)\.test\.ts$/,
    title: /micromamba/,
    why: "the S3 server comes from conda-forge, which is optional",
  },
  {
    file: /^test\/lab\/network\/mesh-ipvs\.test\.ts$/,
    title: /zone/,
    why: "IPVS does not support conntrack zones",
  },
  {
    file: /^test\/(?:lab\/\w+\/(?:mesh-ipvs|mesh-encryption|beside-swarm-ipvs)|scripts\/uml)\.test\.ts$/,
    appliesHere: () => process.arch !== "x64",
    why: "Debian builds User-Mode Linux for x86-64 only",
  },
  {
    file: /^test\/lab\/install\/cpu\.test\.ts$/,
    appliesHere: () => process.arch !== "x64",
    why: "the tests emulate other CPUs on an x86-64 machine",
  },
  {
    file: /^test\/lab\/deploy\/compose\.test\.ts$/,
    title: /needs docker CLI \d+/,
    why: "the distribution's docker CLI is older than the Compose keys under test",
  },
  {
    file: /^test\/lab\/monitoring\/why\.test\.ts$/,
    title: /ESP/,
    why: "the test needs a kernel without ESP",
  },
  {
    file: /^test\/lab\/cluster\/faults\.test\.ts$/,
    title: /blkio/,
    why: "disk throttling needs cgroup v1",
  },
  {
    file: /^test\/agent\/runtime\/usage\/cgroups\.test\.ts$/,
    appliesHere: () => !readFileSync("/proc/self/cgroup", "utf8").includes("memory"),
    why: "the test needs cgroup v1",
  },
  {
    file: /^test\/agent\/node\/upgrade\/trial\.test\.ts$/,
    appliesHere: () => existsSync("/run/systemd/system"),
    why: "the test needs a host without systemd",
  },
];

/** Returns why the gate accepts this skipped test, or undefined if it does not. */
export function allowedSkipReason(result: TestResult, isFull: boolean): string | undefined {
  if (result.reason === FULL_ONLY_REASON) return isFull ? undefined : FULL_ONLY_REASON;
  return ALLOWED_SKIPS.find(
    ({ file, title, appliesHere }) =>
      file.test(result.file) && (title?.test(result.title) ?? true) && (appliesHere?.() ?? true),
  )?.why;
}
