/** The platforms that shoal is released for. Their names follow Docker's and Debian's. */

export const PLATFORMS = {
  "linux-amd64": { target: "bun-linux-x64", runtime: "@oven/bun-linux-x64" },
  "linux-arm64": { target: "bun-linux-arm64", runtime: "@oven/bun-linux-aarch64" },
  "darwin-amd64": { target: "bun-darwin-x64", runtime: "@oven/bun-darwin-x64" },
  "darwin-arm64": { target: "bun-darwin-arm64", runtime: "@oven/bun-darwin-aarch64" },
  "windows-amd64": { target: "bun-windows-x64", runtime: "@oven/bun-windows-x64" },
} as const;
export type Platform = keyof typeof PLATFORMS;

/** The platform of this machine. shoal is built on Linux. */
export const OWN_PLATFORM: Platform = process.arch === "arm64" ? "linux-arm64" : "linux-amd64";

export function executableName(name: string, platform: Platform): string {
  return platform.startsWith("windows-") ? `${name}.exe` : name;
}
