/** Creates and selects a Docker context by writing the Docker CLI's files, so the CLI need not be installed. */
import { existsSync, mkdirSync, realpathSync, statSync } from "node:fs";
import { dirname, join } from "node:path";
import { z } from "zod";
import { ClusterError, isSystemError } from "../../../core/errors.ts";
import { writeAtomically } from "../../../net/pki/atomic-file.ts";
import { dockerConfigDir, type Env, parseDockerJson, readOptionalFile } from "../docker-config.ts";
import { addressOf, contextPaths, currentContext, dockerEndpoint } from "../endpoint.ts";
import type { SshTarget } from "../ssh.ts";

export type ContextPlan = { name: string; address: string };

/**
 * Returns the manager that the context will point to: the one that it already does, or else the first.
 * @throws {ClusterError} if the context exists for another endpoint, or Docker's configuration is unreadable.
 */
export function contextManager<Manager extends { target: SshTarget }>(
  name: string,
  managers: readonly Manager[],
  env: Env,
): Manager | undefined {
  readConfig(env);
  if (!existsSync(contextPaths(name, env).meta)) return managers[0];
  const address = dockerEndpoint(env, name)?.address;
  const manager = managers.find(({ target }) => addressOf(target) === address);
  if (manager) return manager;
  throw new ClusterError(
    "name-conflict",
    `The Docker context ${name} already exists and points to ${address}. Pass --context-name with another name, or --skip-context`,
  );
}

/**
 * Creates the context if it is missing, makes it current, and returns the name of the previous one.
 * @throws {ClusterError} if a file cannot be read or written.
 */
export function useContext({ name, address }: ContextPlan, env: Env): string {
  const { path, config } = readConfig(env);
  const previous = currentContext(env);
  const { meta } = contextPaths(name, env);
  const context = {
    Name: name,
    Metadata: { Description: "shoal cluster" },
    Endpoints: { docker: { Host: address, SkipTLSVerify: false } },
  };
  // Docker reads field names in any letter case.
  const kept = Object.entries(config).filter(([key]) => key.toLowerCase() !== "currentcontext");
  try {
    mkdirSync(dockerConfigDir(env), { recursive: true, mode: 0o700 });
    mkdirSync(dirname(meta), { recursive: true });
    if (!existsSync(meta)) writeAtomically(meta, JSON.stringify(context), 0o644);
    if (previous === name) return previous;
    const text = JSON.stringify({ ...Object.fromEntries(kept), currentContext: name }, null, "\t");
    // The file may be a link into the user's dotfiles, and may contain registry passwords.
    if (existsSync(path))
      writeAtomically(realpathSync(path), `${text}\n`, statSync(path).mode & 0o777);
    else writeAtomically(path, `${text}\n`, 0o600);
    return previous;
  } catch (cause) {
    if (!isSystemError(cause)) throw cause;
    throw new ClusterError(
      "failed-precondition",
      `Cannot save the Docker context ${name}: ${cause.message}. Fix this, or pass --skip-context`,
      { cause },
    );
  }
}

/** Changes the address of an existing context, and keeps the rest. @throws {ClusterError} if that fails. */
export function repointContext({ name, address }: ContextPlan, env: Env): void {
  const { meta } = contextPaths(name, env);
  const schema = z.looseObject({
    Endpoints: z.looseObject({ docker: z.looseObject({ Host: z.string() }) }),
  });
  const context = parseDockerJson(meta, readOptionalFile(meta) ?? "", schema);
  context.Endpoints.docker.Host = address;
  try {
    writeAtomically(meta, JSON.stringify(context), 0o644);
  } catch (cause) {
    if (!isSystemError(cause)) throw cause;
    throw new ClusterError(
      "failed-precondition",
      `Cannot save the Docker context ${name}: ${cause.message}`,
      { cause },
    );
  }
}

function readConfig(env: Env): { path: string; config: Record<string, unknown> } {
  const path = join(dockerConfigDir(env), "config.json");
  return { path, config: parseDockerJson(path, readOptionalFile(path) ?? "", z.looseObject({})) };
}
