/**
 * The Docker Engine calls needed to pull an image through the site cache, which shares layers between the hosts of one
 * location.
 */
import { ClusterError } from "../../../../core/errors.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { engineUnreachable } from "../../../platform/engine/errors.ts";
import { progressLines } from "../../../platform/engine/json-lines.ts";
import { LOOPBACK_NAME } from "./loopback-registry.ts";

export type EngineImages = {
  /** Returns whether the reference already resolves to this digest in the engine. */
  has(reference: string, digest: string): Promise<boolean>;
  /**
   * Makes the engine pull `name@digest`. If the signal fires, rejects with the abort reason.
   * @throws {ClusterError} with code `docker` if the pull fails, or `unavailable` if the engine is unreachable.
   */
  pull(name: string, digest: string, signal: AbortSignal): Promise<void>;
  /**
   * Gives the image another name, which must have a tag.
   * @throws {ClusterError} in the same cases as `pull`.
   */
  tag(reference: string, name: string): Promise<void>;
  /** Removes the reference, and the image too if it has no other name. Never rejects. */
  remove(reference: string): Promise<void>;
  /**
   * Removes temporary image names (`127.0.0.1:<port>/...`, see loopback-registry.ts) that a previous agent process left
   * in the engine.
   */
  sweep(): Promise<void>;
};

type Image = { RepoDigests?: string[] | null };

export function createEngineImages(
  socketPath: string,
  engine: Pick<Engine, "request" | "getJson">,
): EngineImages {
  const remove = async (reference: string) => {
    try {
      const answer = await engine.request(`/images/${reference}`, { method: "DELETE" });
      await answer.body?.cancel();
    } catch (error) {
      // Ignore the failure: `sweep` removes leftover image names the next time the agent starts.
      if (!(error instanceof ClusterError)) throw error;
    }
  };
  return {
    has: async (reference, digest) => {
      const answer = await engine.request(`/images/${reference}/json`);
      if (answer.status !== 200) return false;
      const { RepoDigests } = (await answer.json()) as Image;
      return (RepoDigests ?? []).some((name) => name.endsWith(`@${digest}`));
    },
    pull: async (name, digest, signal) => {
      const query = new URLSearchParams({ fromImage: name, tag: digest });
      try {
        // No timeout: the engine sends nothing during a network outage, and the layer download has its own timeout.
        const path = `/images/create?${query.toString()}`;
        const answer = await engine.request(path, { method: "POST", signal });
        if (answer.status !== 200) throw new ClusterError("docker", (await answer.text()).trim());
        for await (const _line of progressLines(answer));
      } catch (error) {
        // The abort reason is more informative than the resulting engine error.
        if (signal.aborted) throw signal.reason;
        throw engineUnreachable(socketPath, error);
      }
    },
    tag: async (reference, name) => {
      const colon = name.lastIndexOf(":");
      const query = new URLSearchParams({ repo: name.slice(0, colon), tag: name.slice(colon + 1) });
      const path = `/images/${reference}/tag?${query.toString()}`;
      const response = await engine.request(path, { method: "POST" });
      const text = await response.text();
      if (!response.ok) throw new ClusterError("docker", text.trim());
    },
    remove,
    sweep: async () => {
      const images = (await engine.getJson("/images/json")) as Image[];
      const names = images.flatMap(({ RepoDigests }) => RepoDigests ?? []);
      for (const name of names) if (LOOPBACK_NAME.test(name)) await remove(name);
    },
  };
}
